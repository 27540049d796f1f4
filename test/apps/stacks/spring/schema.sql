-- The blog's tables.
CREATE TABLE articles (id serial PRIMARY KEY, title text NOT NULL UNIQUE, text text NOT NULL);
CREATE TABLE revisions (id serial PRIMARY KEY, article_id int NOT NULL REFERENCES articles, text text NOT NULL);
CREATE INDEX ON revisions (article_id);
