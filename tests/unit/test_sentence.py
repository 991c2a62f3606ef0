"""Sentences keep key and values on their way to the reader, and stay plain English for everybody else."""

import copy
import json

import pytest

from flask_hsmx_cluster import models
from flask_hsmx_cluster.core.i18n.sentence import (
    MAX_DEPTH,
    MAX_SIZE,
    Sentence,
    add_translation_keys,
    collect_translation_keys,
    restore_translatable_texts,
)
from flask_hsmx_cluster.errors import ChecksFailed, Finding, RequestRefused

CAUSE = Sentence("%(port)s loses %(share)s %% of its frames", port="100%(port)s", share=20)
TEXT = Sentence("Not ready: %(why)s.", why=CAUSE)


def test_sentence_equals_its_english_text():
    assert TEXT == "Not ready: 100%(port)s loses 20 % of its frames."


def test_translation_keys_survive_copying_and_json():
    error = ChecksFailed([Finding("loss", str(copy.deepcopy(TEXT))[:500].strip(), "")])
    wire = json.loads(json.dumps(add_translation_keys({"error": error.as_dict()})))
    assert wire["error"] == error.as_dict(), "an older reader finds the same"
    text = restore_translatable_texts(wire["error"], wire["sentences"])["findings"][0]["text"]
    assert (text.key, text.values["why"].key, text.values["why"].values["share"]) == (TEXT.key, CAUSE.key, "20")


def test_truncated_sentence_becomes_plain_text():
    assert type(TEXT[:5]) is str


@pytest.mark.parametrize(
    "entry",
    [
        None,
        [],
        ["a b"],
        [1, {}],
        ["a %(x)s", {}],
        ["a %(x)s", {"x": "c"}],
        ["a %(x)s", {"x": ["b"]}],
        ["%(x)999999999s", {"x": "b"}],
        ["a %", {}],
        ["a b", {"unused": ""}],
        ["%(x)s" * 10_000, {"x": "b" * 10_000}],
    ],
)
def test_translation_key_that_does_not_match_its_text_is_ignored(entry):
    assert type(restore_translatable_texts("a b", {"a b": entry})) is str


def test_sentence_nesting_depth_is_limited():
    text = "x"
    for _ in range(200):
        text = Sentence("(%(inner)s)", inner=text)
    keys = json.loads(json.dumps(collect_translation_keys(text)))
    assert len(collect_translation_keys(restore_translatable_texts(list(keys), keys))) == MAX_DEPTH


def test_translation_keys_are_omitted_from_an_oversized_message():
    message = {"text": Sentence("Row %(row)s", row="x" * MAX_SIZE)}
    assert add_translation_keys(message) == message


def test_peer_error_keeps_its_translation_key(world, monkeypatch):
    def refuse(_action):
        raise RequestRefused(TEXT)

    monkeypatch.setattr(world.a.heartbeat, "fail_over", refuse)
    with pytest.raises(RequestRefused) as refused:
        world.b.service.failover()
    assert collect_translation_keys(refused.value.message) == collect_translation_keys(TEXT)


def test_stored_events_keep_their_translation_keys_until_deleted(world, monkeypatch):
    monkeypatch.setattr(models, "MAX_EVENTS", 2)
    for _ in range(3):
        world.a.store.record("peer_lost", "warning", TEXT, [CAUSE])
    event = world.a.store.events(1)[0]
    assert (event["text"].key, event["evidence"][0].key) == (TEXT.key, CAUSE.key)
    with world.a.store.file.session() as session:
        assert session.connection().exec_driver_sql("SELECT count(*) FROM event_sentences").fetchone() == (2,)


@pytest.mark.parametrize("damage", ["DROP TABLE event_sentences", "UPDATE event_sentences SET sentences = '{'"])
def test_stored_events_stay_readable_without_their_keys(world, damage):
    world.a.store.record("peer_lost", "warning", TEXT)
    with world.a.store.file.session() as session:
        session.connection().exec_driver_sql(damage)
    assert world.a.store.events(1)[0]["text"] == TEXT
