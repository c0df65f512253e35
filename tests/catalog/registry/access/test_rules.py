"""Tests of the policy language."""

import pytest

from catalog._cluster.callers import Access
from catalog._registry.access.rules import RULES_BYTES_MAX, Rule, RulesError, parse_rules

HCL = """
# What the web application may do.
key_prefix "app/" { policy = "write" } key "app/secret" { policy = "deny" }
service "web" {
  policy     = "write"
  intentions = "read"
}
operator = "read"
"""

RULES = {
    Rule("key", Access.WRITE, "app/", prefix=True),
    Rule("key", Access.DENY, "app/secret"),
    Rule("service", Access.WRITE, "web"),
    Rule("operator", Access.READ),
}


def test_hcl_and_json_mean_the_same():
    """Consul's clients send either; several blocks may share a line."""
    json = """{"key_prefix": {"app/": {"policy": "write"}},
        "key": {"app/secret": {"policy": "deny"}},
        "service": {"web": {"policy": "write"}}, "operator": "read"}"""

    assert set(parse_rules(HCL)) == RULES == set(parse_rules(json))


def test_an_empty_policy_has_no_rules():
    """A policy may be created first and filled later."""
    assert () == parse_rules("  \n")


def test_rules_are_printed_as_they_are_written():
    """`catalog acl explain` shows them, and they can be copied from there."""
    assert RULES == set(parse_rules("\n".join(str(rule) for rule in RULES)))


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('key "a" { policy = "read" }\nkeyprefix "b" { policy = "read" }', "line 2: 'keyprefix'"),
        ('service "web" {\n  polcy = "read"\n}', "line 1: service 'web' has no setting 'polcy'"),
        ('\nservice "web" {}', "line 2: service 'web' needs a policy"),
        ('service "web" { policy = "list" }', "line 1: 'list' is not a valid access to 'service'"),
        ('acl = "read"\nacl = "write"', "line 2: 'acl' is given twice"),
        ('key "a" {', "not valid HCL"),
        ('{"key": ', "not valid JSON"),
        ('{"acl": "read", "acl": "write"}', "'acl' is given twice"),
        ('{"operator": {"a": {"policy": "read"}}}', "valid access to 'operator'"),
        ("#" * (RULES_BYTES_MAX + 1), "split the policy"),
    ],
)
def test_a_syntax_error_is_reported_with_its_line(text, message):
    """A rule that was silently dropped would allow or deny something else than was meant."""
    with pytest.raises(RulesError, match=message):
        parse_rules(text)


@pytest.mark.parametrize("name", ["__private", 'a"b', "a\\b", "ä/ b", "a#b"])
def test_no_name_is_dropped_or_changed(name):
    """A lost rule that denies would grant access."""
    rule = Rule("key", Access.DENY, name)
    assert (rule,) == parse_rules(str(rule))


@pytest.mark.parametrize(
    "text",
    [
        'key_prefix "app/" {\n  policy = "read",\n}',
        'key_prefix "app/" { policy = "read", intentions = "read" }',
        'key_prefix { "app/" { policy = "read" } }',
        'key_prefix = { "app/" = { policy = "read" } }',
        '"key_prefix" "app/" { "policy" = "read" }',
        '/* c */ // d\nkey_prefix "app/" { policy = "read" },',
        'KEY_PREFIX "app/" { Policy = "READ" } operator = "" key {}',
        r'key_prefix "\x61pp\057" { policy = "read" }',
        'key_prefix "app/" { policy = "read" sentinel { code = <<EOF\nx\nEOF\n } }',
        '{"key_prefix": [{"app/": [{"policy": "read"}]}]}',
        '{"key_prefix": {}, "key_prefix": {"app/": {"policy": "read",},},}',
    ],
)
def test_all_syntax_variants_that_consul_accepts_are_equivalent(text):
    """Consul reads the first version of HCL; these forms come from a comparison with 1.7.3."""
    assert (Rule("key", Access.READ, "app/", prefix=True),) == parse_rules(text)


@pytest.mark.parametrize(
    "text", ["a " * 999, "a = [{" * 999, r'key "\q" {}', '"' + "${" * 999], ids=len
)
def test_malicious_input_raises_only_a_rules_error(text):
    """Neither the depth of the stack nor the time depends much on the input."""
    with pytest.raises(RulesError, match="not valid HCL"):
        parse_rules(text)
