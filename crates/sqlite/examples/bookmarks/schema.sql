CREATE TABLE bookmarks (
    id      INTEGER PRIMARY KEY,
    url     TEXT NOT NULL CHECK (url LIKE 'http%'),
    title   TEXT NOT NULL,
    created TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP
);

CREATE VIRTUAL TABLE search USING fts5(title, content = bookmarks, content_rowid = id);

CREATE TRIGGER index_bookmark AFTER INSERT ON bookmarks BEGIN
    INSERT INTO search (rowid, title) VALUES (new.id, new.title);
END;

CREATE TRIGGER unindex_bookmark AFTER DELETE ON bookmarks BEGIN
    INSERT INTO search (search, rowid, title) VALUES ('delete', old.id, old.title);
END;
