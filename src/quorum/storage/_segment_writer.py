"""Appends records to preallocated space in a journal segment.

Space is filled with zeros before it is used, for three reasons: an fsync that does not change the
file's size costs half as much as one that does, a torn write can be recognized, and on a full disk
a server can still store its term and vote. So there is always some reserved space after the last
record, and client commands cannot use the last part of it.
"""

from __future__ import annotations

import errno
from collections.abc import Sequence
from pathlib import Path
from time import perf_counter

from quorum.storage._disk import Disk, File
from quorum.storage._record_format import FRAME_SIZE, ChainEnd, pack_record
from quorum.storage._recovery import LastRecord

NO_SPACE = (errno.ENOSPC, errno.EDQUOT)
"""The error numbers of a full disk and of an exhausted quota."""


class SegmentWriter:
    """An open segment. After an error in `append` it must not be used any more."""

    def __init__(
        self, file: File, *, offset: int, file_size: int, chain_end: ChainEnd, fill_bytes: int
    ) -> None:
        """Continue a file at `offset`; everything between there and `file_size` is zero.

        `fill_bytes` is the number of zeros that are written ahead at a time. With 0, no zeros are
        written ahead, and records are not synced.
        """
        self.offset = offset
        """Bytes up to the end of the last record."""
        self.chain_end = chain_end
        self._file = file
        self._file_size = file_size
        """The size of the file at its last sync."""
        self._preallocated_end = file_size
        self._fill_bytes = fill_bytes

    @classmethod
    def resume(
        cls, disk: Disk, path: Path, last: LastRecord, *, chain_end: ChainEnd, fill_bytes: int
    ) -> SegmentWriter:
        """Continue a segment that another process, or an earlier run, has written.

        The last record may be in the system's memory only: after a failed sync Linux keeps the data
        in its page cache, marks it as written, and never writes it again (Rebello et al., ATC
        2020). So rewrite the last record and zero what follows, which also erases a torn write.
        """
        file = disk.reopen(path)
        try:
            offset = last.start + len(last.data)
            file.write_at(last.data + bytes(last.file_size - offset), last.start)
            if fill_bytes:
                file.sync()
        except BaseException:
            file.close()
            raise
        return cls(
            file,
            offset=offset,
            file_size=last.file_size,
            chain_end=chain_end,
            fill_bytes=fill_bytes,
        )

    def close(self) -> None:
        """Close the file."""
        self._file.close()

    def append(self, body: Sequence[bytes], *, may_use_reserve: bool) -> float:
        """Write one record and sync it; return the seconds that this took.

        Raise OSError if it failed. On a full disk only a record that may use the reserved space can
        still be written, as long as this space lasts.
        """
        stop = self.preallocate(body, may_use_reserve=may_use_reserve)
        record, chain_end = pack_record(body, self.chain_end, file_size=self._file_size)
        started_at = perf_counter()
        self._file.write_at(record, self.offset)
        if self._fill_bytes:
            self._file.sync()
        seconds = perf_counter() - started_at
        self.offset = stop
        self.chain_end = chain_end
        self._file_size = self._preallocated_end
        return seconds

    def preallocate(self, body: Sequence[bytes], *, may_use_reserve: bool) -> int:
        """Write zeros if there are too few for this record; return where the record will end.

        If the disk is full, the journal is unchanged and this writer can still be used.
        """
        stop = self.offset + FRAME_SIZE + sum(map(len, body))
        reserve = self._fill_bytes // 4
        if not self._fill_bytes:
            self._preallocated_end = stop
        elif stop + reserve > self._preallocated_end:
            is_large = stop - self.offset > reserve
            end = max(self._preallocated_end, stop) + (reserve if is_large else self._fill_bytes)
            try:
                if is_large:  # its sync changes the size anyway, so written zeros save no time
                    self._file.allocate(end - self._preallocated_end, self._preallocated_end)
                else:
                    self._file.write_at(bytes(end - self._preallocated_end), self._preallocated_end)
                self._preallocated_end = end
            except OSError as error:
                if not (
                    error.errno in NO_SPACE and may_use_reserve and stop <= self._preallocated_end
                ):
                    raise
        return stop
