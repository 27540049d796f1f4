# The blog of ../blog.ts as a WSGI application. libpq's variables name the server.
from datetime import datetime
from urllib.parse import parse_qsl

from sqlalchemy import ForeignKey, create_engine, func, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship

engine = create_engine("postgresql+psycopg2://", pool_pre_ping=True)


class Base(DeclarativeBase):
    pass


class Article(Base):
    __tablename__ = "articles"
    id: Mapped[int] = mapped_column(primary_key=True)
    title: Mapped[str] = mapped_column(unique=True)
    text: Mapped[str]
    revisions: Mapped[list["Revision"]] = relationship()


class Revision(Base):
    __tablename__ = "revisions"
    id: Mapped[int] = mapped_column(primary_key=True)
    article_id: Mapped[int] = mapped_column(ForeignKey("articles.id"), index=True)
    text: Mapped[str]
    # SQLAlchemy fetches it with RETURNING, so a replay after a crash gives another result.
    created_at: Mapped[datetime] = mapped_column(server_default=func.now())


def respond(session, path, fields):
    if path == "/list":
        page = select(Article).where(Article.title >= fields["title"]).order_by(Article.title).limit(10)
        total = session.scalar(select(func.count()).select_from(Article))
        return f"{[article.title for article in session.scalars(page)]} of {total}"
    if path == "/create":
        article = Article(**fields)
        session.add(article)
        session.flush()
        return str(article.id)
    article = session.get_one(Article, int(fields["id"]))
    if path == "/update":
        article.revisions.append(Revision(text=article.text))
        article.text = fields["text"]
    return f"{article.text}, after {len(article.revisions)} revisions"


def application(environ, start_response):
    fields = dict(parse_qsl(environ["QUERY_STRING"] or environ["wsgi.input"].read().decode()))
    with Session(engine) as session:
        body = respond(session, environ["PATH_INFO"], fields)
        if environ["REQUEST_METHOD"] == "POST":
            session.commit()
    start_response("200 OK", [])
    return [body.encode()]
