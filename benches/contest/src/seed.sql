-- The article with number 0 is the newest and the most popular. `~PART.0~` is the first version of a part: see oracle.rs.
INSERT INTO users SELECT 'user-' || n, 'The bio of user ' || n FROM generate_series(0, 99) AS n;

INSERT INTO articles (slug, author, topic, body)
SELECT 'article-' || n, 'user-' || n % 100, 'topic-' || n % 10,
    '~a' || n || '.0~ ' || (SELECT string_agg('word' || (n * 7919 + word * word) % 20000, ' ') FROM generate_series(1, 10) AS word)
FROM generate_series(4999, 0, -1) AS n;

-- The blog has no index on the slug of a comment, so each page of comments scans this table.
INSERT INTO comments (slug, author, body)
SELECT 'article-' || n % 5000, 'user-' || (n + n / 5000 % 10) % 100, '~c' || n % 5000 || '.0~ A comment'
FROM generate_series(0, 299999) AS n;

CREATE TABLE seeded AS SELECT slug, body, (SELECT max(id) FROM comments) AS last_comment FROM articles;
