"""The same rules as those of the Rust client's `RevocationSet`."""

from datetime import UTC, datetime

from revolve_client import Event, Snapshot, Version
from revolve_client._revocation_set import RevocationTable


def event(kind: str, version: int, reason_code: str | None = None) -> Event:
    return Event(
        revision=1,
        previous_revision=0,
        at=datetime.now(UTC),
        kind=kind,
        credential="orders-db",
        version=version,
        grant=None,
        target="pg-main",
        reason_code=reason_code,
        revocation=None,
        deadline=None,
    )


def test_the_old_version_stays_valid_after_a_rotation_until_it_is_revoked() -> None:
    table = RevocationTable()
    table.observe(event("credential-rotated", 1))
    table.observe(event("credential-rotated", 2))
    assert table.standing("orders-db", 1) == "tainted"
    assert not table.is_revoked("orders-db", 1)
    table.observe(event("credential-revoked", 1, "superseded"))
    assert table.is_revoked("orders-db", 1)
    assert not table.is_revoked("orders-db", 2)


def test_a_hold_can_be_lifted() -> None:
    table = RevocationTable()
    table.observe(event("credential-revoked", 1, "hold"))
    assert table.standing("orders-db", 1) == "held"
    table.observe(event("hold-lifted", 1, "hold"))
    assert not table.is_revoked("orders-db", 1)


def test_a_version_missing_from_a_snapshot_is_revoked() -> None:
    table = RevocationTable()
    assert not table.is_revoked("orders-db", 1)
    table.observe(Snapshot(revision=9, versions=(Version(credential="orders-db", version=2, state="active"),)))
    assert table.is_revoked("orders-db", 1)
    assert not table.is_revoked("orders-db", 2)


def test_a_snapshot_does_not_bring_back_a_revoked_version() -> None:
    def snapshot(version: int) -> Snapshot:
        return Snapshot(revision=9, versions=(Version(credential="orders-db", version=version, state="active"),))

    for revocation in (event("credential-revoked", 1, "key-compromise"), snapshot(2)):
        table = RevocationTable()
        table.observe(revocation)
        table.observe(snapshot(1))
        assert table.is_revoked("orders-db", 1)
        table.observe(snapshot(3))
        assert not table.is_revoked("orders-db", 3)


def test_an_abort_taints_the_version_that_it_replaces() -> None:
    table = RevocationTable()
    table.observe(event("credential-rotated", 2))
    table.observe(event("credential-restored", 1))
    assert [table.standing("orders-db", version) for version in (1, 2)] == ["active", "tainted"]


def test_a_snapshot_does_not_bring_back_an_aborted_version_but_one_that_was_lost() -> None:
    for is_aborted in (True, False):
        table = RevocationTable()
        table.observe(event("credential-rotated", 2))
        if is_aborted:
            table.observe(event("credential-restored", 1))
        for version in (1, 2):
            listed = Version(credential="orders-db", version=version, state="active")
            table.observe(Snapshot(revision=9, versions=(listed,)))
        assert table.is_revoked("orders-db", 2) == is_aborted


def test_only_a_new_value_makes_a_revoked_number_valid_again() -> None:
    restored = Snapshot(revision=9, versions=(Version(credential="orders-db", version=1, state="active"),))
    updates: list[Event | Snapshot] = [
        event("credential-revoked", 1, "key-compromise"),
        Snapshot(revision=2, versions=()),
        restored,
        event("credential-restored", 1),
        event("credential-revoked", 1, "hold"),
        event("hold-lifted", 1, "hold"),
    ]
    table = RevocationTable()
    for update in updates:
        table.observe(update)
        assert table.is_revoked("orders-db", 1), update
    table.observe(event("credential-rotated", 1))
    table.observe(restored)
    assert not table.is_revoked("orders-db", 1)


def test_unknown_event_kinds_and_states_are_treated_as_revoked() -> None:
    table = RevocationTable()
    table.observe(event("credential-quarantined", 2))
    table.observe(Snapshot(revision=9, versions=(Version(credential="orders-db", version=3, state="suspended"),)))
    assert table.is_revoked("orders-db", 2)
    assert table.is_revoked("orders-db", 3)
