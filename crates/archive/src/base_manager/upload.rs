//! Uploads a full backup.

use super::*;

impl BaseManager {
    pub(super) fn begin_base(&mut self, head: &Head, now: SystemTime) -> Result<Work, ArchiveError> {
        if !self.archive.has_head(head)? {
            return Ok(Work::Pause);
        }
        // Attempts that fail again and again must not fill the bucket.
        let bases = self.archive.bases(head.lineage)?;
        let unfinished = bases.iter().rev().filter(|base| !base.is_finished());
        unfinished
            .skip(UNFINISHED_KEPT)
            .try_for_each(|base| self.archive.delete_base(base))?;
        self.job = Some((Job::Save(*head), now));
        Ok(Work::More)
    }

    pub(super) fn begin_writing(&self, head: &Head, snapshot: Snapshot) -> Job {
        let name = BaseName {
            lineage: head.lineage,
            point: snapshot.point,
            log: head.next,
            id: snapshot.id,
        };
        let end = BaseEnd {
            cluster: snapshot.cluster,
            kind: snapshot.kind,
            meta: snapshot.meta,
            listed_chunks: snapshot.files.is_listed().then(|| snapshot.files.chunks()),
        };
        let budget = usize::try_from(self.policy.object_bytes / 4).unwrap_or(usize::MAX);
        let answers: Box<dyn Iterator<Item = _>> = Box::new(snapshot.files.into_answers(budget));
        let (base, answers) = (
            Base {
                name,
                pieces: Default::default(),
            },
            answers.peekable(),
        );
        Job::Write {
            base,
            end,
            answers,
            pending: None,
        }
    }

    pub(super) fn next_part(
        &self,
        answers: &mut impl Iterator<Item = io::Result<Vec<Bytes>>>,
    ) -> Result<Vec<u8>, ArchiveError> {
        let (mut part, mut bytes) = (Part::default(), 0);
        while bytes < self.policy.object_bytes
            && let Some(pieces) = answers.next()
        {
            let pieces = pieces.map_err(ArchiveError::local)?;
            bytes += pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
            part.answers.push(Answer { pieces });
        }
        Ok(part.encode_to_vec())
    }

    /// Reads the part of a base after the first `read` ones, and counts it. If there is none, it reads the end of a
    /// finished base, and returns false.
    pub(super) fn read_part(&self, base: &Base, read: &mut usize) -> Result<bool, ArchiveError> {
        let Some(object) = base.parts().nth(*read) else {
            if base.is_finished() {
                self.archive.base_end(base)?;
            }
            return Ok(false);
        };
        self.archive
            .reading([object])
            .next_as(|bytes| Part::decode(bytes).ok())?;
        *read += 1;
        Ok(true)
    }

    /// The uploaded parts of a base with their current versions. It fails if one of them is missing.
    pub(super) fn list_uploaded_parts(&self, base: &Base) -> Result<Base, ArchiveError> {
        let mut bases = self.archive.bases(base.name.lineage)?.into_iter();
        let mut listed = bases
            .find(|listed| listed.name == base.name)
            .ok_or(ArchiveError::Stopped)?;
        listed.pieces.retain(|piece, _| base.pieces.contains_key(piece));
        if listed.pieces.len() < base.pieces.len() {
            return Err(ArchiveError::Stopped);
        }
        Ok(listed)
    }

    /// Writes the last object of a base, unless what it relies on has changed. Returns its name and its bytes.
    pub(super) fn finish_base(
        &self,
        mut base: Base,
        end: &BaseEnd,
        head: &Head,
    ) -> Result<(BaseName, u64), ArchiveError> {
        self.list_uploaded_parts(&base)?;
        // If the end of the log was deleted and written again, its objects end at other entries.
        let Cursor { object: next, bytes } = base.name.log;
        let listed = self.archive.log(base.name.lineage, next - 1..next)?;
        let before = self
            .archive
            .log_object(listed.get(&(next - 1)).ok_or(ArchiveError::Stopped)?)?;
        let is_other = |it: LogObject| it.bytes_through() != bytes || it.last() > base.name.point.index;
        if before.is_ok_and(is_other) || !self.archive.has_head(head)? {
            return Err(ArchiveError::Stopped);
        }
        self.add(&mut base, Piece::End, &end.encode())?;
        self.archive.base_end(&base)?;
        Ok((base.name, base.bytes()))
    }

    /// Writes the next object of a base. If it exists, an earlier attempt of the same call has written it.
    pub(super) fn add(
        &self,
        base: &mut Base,
        piece: fn(u64) -> Piece,
        contents: &[u8],
    ) -> Result<(), ArchiveError> {
        let piece = piece(base.pieces.len() as u64);
        let (_, object) = self.archive.create(base.name.of(piece), contents)?;
        base.pieces.insert(piece, object);
        Ok(())
    }
}
