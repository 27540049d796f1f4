-- Articles that only their tenant can see.
CREATE ROLE visitor ROLE app;
CREATE FUNCTION current_tenant() RETURNS text LANGUAGE sql STABLE
  AS $$ SELECT current_setting('jwt.claims.tenant', true) $$;
CREATE TABLE articles (
  id serial PRIMARY KEY,
  tenant text NOT NULL DEFAULT current_tenant(),
  title text NOT NULL,
  text text NOT NULL
);
ALTER TABLE articles ENABLE ROW LEVEL SECURITY;
CREATE POLICY own_articles ON articles TO visitor USING (tenant = current_tenant());
GRANT SELECT, INSERT, UPDATE ON articles TO visitor;
GRANT USAGE ON articles_id_seq TO visitor;
