"""Records that 0.5 has stored as rows are read by the layouts that now have columns for them."""

from typing import Any

import pytest

from quorum import blocking
from quorum._cli.app import main
from quorumkit import free_ports
from tests.compatibility.conftest import unpacked
from tests.compatibility.records import Shop


@pytest.mark.parametrize("source", ["stopped", "backup"])
def test_the_records_of_release_0_5_are_loaded_and_saved_again(source, tmp_path):
    """The directory also has a value that does not match its annotation."""
    directory, expected = unpacked("0.5", tmp_path) / "records" / source, Shop()
    address = f"127.0.0.1:{free_ports(1)[0]}"
    settings: dict[str, Any] = {"listen": address}
    expected.fill()
    if source == "stopped":
        expected.mismatch()
    else:
        file, directory = directory, tmp_path / "restored"
        assert not main(["backup", "restore", str(file), str(directory), "--name=a", "--cluster=b"])
        settings = {"name": "a", "cluster": "b", "members": f"a={address}"}

    for _ in range(2):
        with blocking.serve(Shop(), directory=directory, **settings) as shop:
            orders = shop.read(lambda shop: shop.orders)
        assert repr(orders) == repr(expected.orders)
        assert [orders[at].customer.model_fields_set for at in (0, 1)] == [{"id"}, {"id", "born"}]
