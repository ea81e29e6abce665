import till
from sqlalchemy import create_engine, text
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from onceward_client import receipts

URL = till.DATABASE.replace("postgresql", "postgresql+psycopg", 1)


class Base(DeclarativeBase):
    pass


class Payment(Base):
    __tablename__ = "payments"
    id: Mapped[int] = mapped_column(primary_key=True)
    ref: Mapped[str]
    amount: Mapped[int | None]


def pay(session, ref, headers, attempt, refusal):
    """With a receipt, it rolls back and commits as handlers usually do. Returns the body and the status."""
    if "x-plain" not in headers:
        session.add(Payment(ref=ref))
        session.flush()
        session.rollback()
    session.add(payment := Payment(ref=ref))
    (session.flush if "x-plain" in headers else session.commit)()
    if "x-sql" in headers:
        session.execute(text(headers["x-sql"]))
    if headers.get("x-then") == "commit":
        session.connection().commit()
    body = {"id": payment.id, "ref": ref}
    return body, till.finish(headers, attempt, body, refusal)


def pay_plainly(onceward, sessions, user, query, statement):
    with sessions.begin() as session:
        session.add(payment := Payment(ref=query["ref"], amount=int(query.get("amount", 0))))
        session.flush()
        onceward.publish(user, "payment.created", body := {"id": payment.id, "ref": payment.ref}, transaction=session)
        if statement:
            session.execute(text(statement))
        till.end_plain(query)
    return body


if __name__ == "__main__":
    receipts.table(Base.metadata)
    Base.metadata.create_all(create_engine(URL))
