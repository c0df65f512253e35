"""A parameter of a command or a query may have any name."""

import ast
from dataclasses import dataclass
from pathlib import Path

import quorum
from quorum.blocking import Watch, connect, serve
from quorumkit import free_ports


@dataclass
class Echo:
    @quorum.command
    def write(self, *, command: str, method: str) -> str:
        return command + method

    def read(self, *, query: str, question: str) -> str:
        return query + question


def test_keywords_reach_the_method(tmp_path):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with (
        serve(Echo(), data_dir=tmp_path, bind=address, timeout=60) as replica,
        connect(address, Echo, timeout=60) as client,
    ):
        for echo in (replica, client):
            assert "ab" == echo.do(Echo.write, command="a", method="b")
            assert "ab" == echo.read(Echo.read, query="a", question="b")
            assert "ab" == echo.read_stale(Echo.read, query="a", question="b")
            assert "ab" == echo.read_stale_with_age(Echo.read, query="a", question="b")[0]
            watch: Watch[str] = echo.watch(Echo.read, query="a", question="b")
            assert ("ab", True) == (next(watch), watch.connected)


def test_no_function_that_forwards_keywords_has_keywords_of_its_own():
    assert [] == [
        f"{path}: {node.name}"
        for path in (Path(__file__).parents[2] / "src").rglob("*.py")
        if "P.kwargs" in (source := path.read_text("utf-8"))
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        if node.args.args and "P.kwargs" in ast.unparse(node.args)
    ]
