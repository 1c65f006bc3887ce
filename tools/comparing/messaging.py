"""Plays the steps of core NATS: two clients where the session runs, and one on the far side."""

from moving.servers import Document

from .answers import content
from .connection import Connection, settle
from .sessions import CLIENTS, Step

VERBS = ("sub", "unsub", "pub")


class Messaging:
    def __init__(self, connections: list[Connection]) -> None:
        self.clients = dict(zip(CLIENTS, connections, strict=True))
        # By client and sid. The members of a queue group share a name, since any of them may get a message.
        self.names: dict[tuple[str, str], str] = {}

    def play(self, step: Step) -> Document:
        client, body = self.clients[step.target], step.body
        if step.verb == "pub":
            return self.publish(client, body) | self.errors()
        sid, queue = str(body["sid"]), body.get("queue", "")
        client.send(f"UNSUB {sid}")
        if step.verb == "sub":
            client.send(f"SUB {body['subject']} {queue} {sid}")
            self.names[step.target, sid] = queue or f"{step.target} {sid}"
        if "max" in body:
            client.send(f"UNSUB {sid} {body['max']}")
        self.settle()
        return self.errors()

    def publish(self, sender: Connection, body: Document) -> Document:
        reply = f"{sender.inbox}.core" if body.get("request") else ""
        sender.publish(body["subject"], "question", body.get("headers"), reply)
        self.settle()
        seen: Document = {}
        for (client, sid), name in self.names.items():
            for message in self.clients[client].mail.pop(sid, []):
                seen.setdefault(name, []).append({"subject": message.subject} | content(message))
                if message.reply:
                    self.clients[client].publish(message.reply, "answer")
        if reply:
            self.settle()
        return seen | {"replies": [content(message) for message in sender.mail.pop(reply, [])]}

    def settle(self) -> None:
        settle(self.clients.values())

    def errors(self) -> Document:
        errors = {name: sorted(client.errors) for name, client in self.clients.items()}
        for client in self.clients.values():
            client.errors.clear()
        return {"errors": errors}
