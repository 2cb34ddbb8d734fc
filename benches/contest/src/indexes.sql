-- With `--indexed`, no query of the workload scans the comments or parses all articles.
CREATE INDEX ON comments (slug, id DESC);
CREATE INDEX ON articles USING gin (to_tsvector('english', body));
CREATE INDEX ON articles (topic, id DESC);
CREATE INDEX ON articles (author);
