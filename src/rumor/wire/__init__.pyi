from rumor.wire.codec import LENGTH_BYTES as LENGTH_BYTES
from rumor.wire.codec import STREAM_BYTES_MAX as STREAM_BYTES_MAX
from rumor.wire.codec import Wire as Wire
from rumor.wire.codec import decode_meta as decode_meta
from rumor.wire.codec import encode as encode
from rumor.wire.codec import encode_meta as encode_meta
from rumor.wire.codec import tags_of as tags_of
