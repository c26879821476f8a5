from django.test import TestCase, TransactionTestCase


class NoteTests(TestCase):
    """Without a tenant, a test uses the test database, as in any project."""

    def test_notes_are_added_together(self):
        self.client.post("/notes", {"text": ["a", "a"]})
        assert self.client.get("/notes").json() == []


class TenantTests(TransactionTestCase):
    def test_tenants_are_apart(self):
        for name in ("acme", "initech"):
            assert self.client.post(f"/sign-up/{name}").status_code == 201
        self.client.post("/notes", {"text": "secret"}, headers={"host": "acme.localhost"})
        notes = self.client.get("/notes", headers={"host": "initech.localhost"}).json()
        assert [note["text"] for note in notes] == ["Welcome"]
