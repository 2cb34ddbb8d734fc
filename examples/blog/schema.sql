-- Replicas may start at the same time.
SELECT pg_advisory_xact_lock(1);

CREATE TABLE IF NOT EXISTS users (
    name text PRIMARY KEY,
    bio text NOT NULL
);

CREATE TABLE IF NOT EXISTS articles (
    id bigserial UNIQUE,
    slug text PRIMARY KEY,
    author text NOT NULL REFERENCES users,
    topic text NOT NULL,
    body text NOT NULL
);

CREATE TABLE IF NOT EXISTS comments (
    id bigserial PRIMARY KEY,
    slug text NOT NULL REFERENCES articles ON DELETE CASCADE,
    author text NOT NULL REFERENCES users,
    body text NOT NULL
);

CREATE TABLE IF NOT EXISTS favorites (
    slug text REFERENCES articles ON DELETE CASCADE,
    reader text REFERENCES users,
    PRIMARY KEY (slug, reader)
);

CREATE TABLE IF NOT EXISTS reports (
    slug text NOT NULL REFERENCES articles ON DELETE CASCADE,
    reader text NOT NULL REFERENCES users
);

-- An article as its page and the lists show it.
CREATE OR REPLACE VIEW shown_articles AS
SELECT articles.*, bio AS author_bio, ARRAY(SELECT reader FROM favorites WHERE slug = articles.slug ORDER BY reader) AS favorited_by
FROM articles JOIN users ON name = author;
