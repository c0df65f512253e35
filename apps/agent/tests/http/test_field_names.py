"""Fields that would be dropped are refused by name."""

from __future__ import annotations

NODE = {"Node": "n", "Address": "10.0.0.1"}
REQUESTS = [
    ("agent/service/register", {"Name": "a", "Tag": ["x"]}, "Tag"),
    ("agent/service/register", {"Name": "a", "Check": {"Script": "true"}}, "Check.Script"),
    ("agent/check/register", {"Name": "a", "TTL": "9s", "Service": "a"}, "Service"),
    ("catalog/register", {**NODE, "Meta": {"a": "b"}}, "Meta"),
    ("catalog/register", {**NODE, "Check": {"Name": "c", "HTTP": "http://a"}}, "Check.HTTP"),
    ("catalog/deregister", {"Node": "n1", "Service": "a"}, "Service"),
    ("session/create", {"Behaviour": "delete"}, "Behaviour"),
    ("session/create", {"Namespace": "team"}, "Namespace"),
    ("query", {"Service": {"Service": "a", "Passing": True}}, "Service.Passing"),
]


async def test_an_unknown_field_is_an_error(web):
    """The request would do something else than its sender meant."""
    for path, body, name in REQUESTS:
        response = await web.request("POST" if path == "query" else "PUT", path, json=body)
        assert (400, name) == (response.status_code, response.text.split()[0])


async def test_objects_can_be_sent_back_as_they_were_read(web):
    """Empty fields from newer versions of Consul are accepted too."""
    body = {"Name": "a", "Check": {"TTL": "9s"}, "Future": None}
    (await web.put("agent/service/register", json=body)).raise_for_status()
    service = (await web.get("agent/service/a")).json()
    (entry,) = (await web.get("health/service/a")).json()
    body = {**NODE, "Node": "n1", "Service": entry["Service"], "Check": entry["Checks"][-1]}

    assert 200 == (await web.put("agent/service/register", json=service)).status_code
    assert 200 == (await web.put("catalog/register", json=body)).status_code
