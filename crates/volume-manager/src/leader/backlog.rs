//! The repositories that wait for one kind of work. They take turns, so work that keeps failing blocks no other.

use kybern_volume_api::volume::RepositoryId;

/// Each repository appears once, with the details of its request.
#[derive(Default)]
pub(super) struct Backlog<T>(Vec<(RepositoryId, T)>);

impl<T: Clone + Default> Backlog<T> {
    /// Adds a repository at the end, unless it already waits. Returns its details.
    pub(super) fn request(&mut self, id: RepositoryId) -> &mut T {
        let index = self.position(&id).unwrap_or_else(|| {
            self.0.push((id, T::default()));
            self.0.len() - 1
        });
        &mut self.0[index].1
    }

    pub(super) fn remove(&mut self, id: &RepositoryId) -> Option<T> {
        self.position(id).map(|index| self.0.remove(index).1)
    }

    pub(super) fn oldest_first(&self) -> Vec<(RepositoryId, T)> {
        self.0.clone()
    }

    fn position(&self, id: &RepositoryId) -> Option<usize> {
        self.0.iter().position(|(other, _)| other == id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_goes_last_and_a_repeated_request_keeps_its_place() {
        let id = |volume: &str| RepositoryId { volume: volume.into(), ..RepositoryId::default() };
        let mut backlog = Backlog::<bool>::default();
        for volume in ["a", "b", "c"] {
            *backlog.request(id(volume)) = true;
        }
        assert_eq!(backlog.remove(&id("a")), Some(true));
        backlog.request(id("a"));
        backlog.request(id("b"));
        assert_eq!(backlog.oldest_first(), [(id("b"), true), (id("c"), true), (id("a"), false)]);
    }
}
