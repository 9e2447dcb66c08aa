//! Learns the *routes* of a service: the shapes of its paths, like `/users/*/orders` (ADR 77).
//!
//! Paths are the clients' to choose, and may hold IDs and tokens. So a segment is kept only if all of this holds:
//!
//! - It looks like a word. Any other is `*`.
//! - The service has answered it with success [`OFTEN`] times. Until then, its path has no route.
//! - It has few siblings. Where many different words follow the same segments, the further ones are `*`: they are names.
//!
//! The first segments of a site are never taken for names, however many a scanner tries. There, the word with the fewest
//! successes makes room for a new one.

use crate::is_below;

/// The number of successes from which a word is kept. A link with a secret is followed once or twice.
const OFTEN: u32 = 5;

/// The number of different words after the same segments from which they are names. Few APIs have more resources.
const MAX_WORDS: usize = 24;

/// The number of segments that count: enough for `/api/v1/users/*`.
const MAX_DEPTH: usize = 4;

/// The number of segments that are remembered in all. It bounds a service's memory to about 40 KiB.
const MAX_PLACES: usize = 256;

/// The most bytes in a segment that is kept, and the most letters in each of its words.
const MAX_SEGMENT: usize = 32;
const MAX_LETTERS: usize = 15;

/// The most parts of a segment, as in `admin-ajax.php`. More make a title or a passphrase.
const MAX_PARTS: usize = 3;

/// The most hyphens and underscores in a segment. The codes of meetings and shared links have two, as in `abc-defg-hij`.
const MAX_HYPHENS: usize = 1;

/// The number of letters from `a` to `f` that make a hexadecimal number. The longest such words, like `defaced`, have 7.
const HEXADECIMAL: usize = 8;

/// The most consonants in a row, as in `html`. Random letters soon have more.
const MAX_CONSONANTS: usize = 4;

/// The segment that stands for any.
const ANY: &str = "*";

/// The routes of one service.
#[derive(Debug, Default)]
pub struct RouteLearner {
    root: Place,
    /// The number of places below the root.
    places: usize,
}

/// The segments that lead to here, and those that have followed them.
#[derive(Debug, Default)]
struct Place {
    /// All segments, like `/users/*`. It is empty at the root.
    route: String,
    /// The last of them.
    segment: String,
    successes: u32,
    children: Vec<Place>,
    /// Whether too many different words have followed.
    has_names: bool,
}

// === impl RouteLearner ===

impl RouteLearner {
    /// Notes that the service has answered a path with success.
    pub fn learn(&mut self, path: &str) {
        let mut place = &mut self.root;
        for segment in segments(path) {
            if place.position(segment).is_none() {
                self.places -= place.make_room(segment);
            }
            let Some(index) = place.position(segment) else {
                if self.places < MAX_PLACES && place.add(segment) {
                    self.places += 1;
                }
                // One place for each request, so that a path that never comes again takes no more.
                return;
            };
            place = &mut place.children[index];
            place.successes = place.successes.saturating_add(1);
        }
    }

    /// Forgets the words that lead to none of some routes, and so makes room for others.
    pub fn retain(&mut self, routes: &[&str]) {
        self.root.retain(routes);
        self.places = self.root.size() - 1;
    }

    /// Returns the route of a path, if it has one yet.
    #[must_use]
    pub fn route(&self, path: &str) -> Option<&str> {
        let mut place = &self.root;
        for segment in segments(path) {
            place = place.position(segment).map(|index| &place.children[index]).filter(|child| child.is_kept())?;
        }
        Some(if place.route.is_empty() { "/" } else { &place.route })
    }
}

// === impl Place ===

impl Place {
    /// Returns the index of the child that a segment leads to.
    fn position(&self, segment: &str) -> Option<usize> {
        let find = |wanted: &str| self.children.iter().position(|child| child.segment == wanted);
        find(segment).or_else(|| if self.takes_word(segment) { None } else { find(ANY) })
    }

    /// Whether a segment that is not among the children would become one, rather than `*`.
    fn takes_word(&self, segment: &str) -> bool {
        !self.has_names && is_word(segment)
    }

    fn is_kept(&self) -> bool {
        self.segment == ANY || self.successes >= OFTEN
    }

    fn is_full(&self) -> bool {
        self.children.iter().filter(|child| child.segment != ANY).count() >= MAX_WORDS
    }

    /// Drops words that are not kept yet, if a new one finds the place full. Returns the number of places that are gone.
    fn make_room(&mut self, segment: &str) -> usize {
        if !self.takes_word(segment) || !self.is_full() {
            return 0;
        }
        if self.route.is_empty() {
            let unproven = self.children.iter().enumerate().filter(|(_, child)| !child.is_kept());
            let rarest = unproven.min_by_key(|(_, child)| child.successes).map(|(index, _)| index);
            return rarest.map_or(0, |index| self.children.remove(index).size());
        }
        self.has_names = true;
        self.children.extract_if(.., |child| !child.is_kept()).map(|child| child.size()).sum()
    }

    /// Adds the child for a segment, and returns whether there was room.
    fn add(&mut self, segment: &str) -> bool {
        let segment = if self.takes_word(segment) { segment } else { ANY };
        if segment != ANY && self.is_full() {
            return false;
        }
        let route = format!("{}/{segment}", self.route);
        self.children.push(Self { route, segment: segment.to_owned(), successes: 1, ..Self::default() });
        true
    }

    fn retain(&mut self, routes: &[&str]) {
        self.children.retain(|child| routes.iter().any(|route| is_below(route, &child.route)));
        self.children.iter_mut().for_each(|child| child.retain(routes));
    }

    /// Returns the number of places from this one on.
    fn size(&self) -> usize {
        1 + self.children.iter().map(Self::size).sum::<usize>()
    }
}

/// Whether a path has a route that a user has declared. In that, `*` is any one segment, and further ones may follow.
#[must_use]
pub fn has_route(path: &str, route: &str) -> bool {
    let mut segments = path.split('/').filter(|segment| !segment.is_empty());
    let mut wanted = route.split('/').filter(|segment| !segment.is_empty());
    wanted.all(|wanted| segments.next().is_some_and(|segment| wanted == ANY || wanted == segment))
}

fn segments(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|segment| !segment.is_empty()).take(MAX_DEPTH)
}

/// Whether a segment consists of words, like `check-out`, `index.php` or `SayHello`.
#[must_use]
pub fn is_word(segment: &str) -> bool {
    let mut parts = segment.split(['-', '_', '.']);
    segment.len() <= MAX_SEGMENT
        && parts.clone().count() <= MAX_PARTS
        && segment.matches(['-', '_']).count() <= MAX_HYPHENS
        && parts.all(|part| is_pronounceable(part.as_bytes()) && !is_hexadecimal(part))
}

fn is_hexadecimal(part: &str) -> bool {
    part.len() >= HEXADECIMAL && part.bytes().all(|letter| letter.is_ascii_hexdigit())
}

fn is_pronounceable(letters: &[u8]) -> bool {
    let is_vowel = |letter: &u8| b"aeiouyAEIOUY".contains(letter);
    // Each capital begins a word, and tokens have many.
    let mut words = letters.chunk_by(|_, next| next.is_ascii_lowercase());
    words.all(|word| {
        let is_capital_alone = word.len() < 3 && word[0].is_ascii_uppercase();
        let is_sayable = word.split(is_vowel).all(|consonants| consonants.len() <= MAX_CONSONANTS);
        word[0].is_ascii_alphabetic() && word.len() <= MAX_LETTERS && !is_capital_alone && is_sayable
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn visit(learner: &mut RouteLearner, path: &str, times: usize) -> Option<String> {
        (0..times).for_each(|_| learner.learn(path));
        learner.route(path).map(str::to_owned)
    }

    /// Returns a different word for each number.
    fn word(number: usize) -> String {
        let syllable = |digit: char| format!("{}a", char::from(b"rstghklmnp"[digit as usize - '0' as usize]));
        number.to_string().chars().map(syllable).collect()
    }

    #[test]
    fn words_are_kept_and_ids_and_tokens_are_not() {
        for (path, expected) in [
            ("/", "/"),
            ("/check-out/", "/check-out"),
            ("/wiki/doku.php", "/wiki/doku.php"),
            ("/hello.Greeter/SayHello", "/hello.Greeter/SayHello"),
            ("/users/42/orders", "/users/*/orders"),
            ("/api/v1/users/7/orders/9", "/api/*/users/*"),
            ("/reset/kQzRtYwPLmXa", "/reset/*"),
            ("/reset/qzxvbnmkwp", "/reset/*"),
            ("/hook/deadbeefcafe", "/hook/*"),
            ("/meet/abc-defg-hij", "/meet/*"),
            ("/room/brave_purple_otter", "/room/*"),
            ("/wp-admin/admin-ajax.php", "/wp-admin/admin-ajax.php"),
            ("/feed", "/feed"),
            ("/share/correct-horse-battery-staple", "/share/*"),
            ("/mail/ada@example.com", "/mail/*"),
            ("/caf%C3%A9", "/*"),
        ] {
            assert_eq!(visit(&mut RouteLearner::default(), path, 20).as_deref(), Some(expected));
        }
        assert_eq!(visit(&mut RouteLearner::default(), "/invitation", 2), None, "it is not often");
    }

    #[test]
    fn many_words_in_one_place_are_names_except_for_those_that_were_frequent_before() {
        let mut learner = RouteLearner::default();
        visit(&mut learner, "/users/settings", 10);
        for number in 0..40 {
            learner.learn(&format!("/users/{}", word(number)));
        }
        assert_eq!(visit(&mut learner, "/users/ada", 100).as_deref(), Some("/users/*"));
        assert_eq!(learner.route("/users/settings"), Some("/users/settings"));
    }

    #[test]
    fn a_scanner_that_gets_200_neither_adds_routes_nor_keeps_a_page_from_being_learned() {
        let mut learner = RouteLearner::default();
        for number in 0..100_000 {
            let path = format!("/{}/{}", word(number), word(number + 1));
            assert_eq!(visit(&mut learner, &path, 1), None);
            if number > 50_000 && number % 10 == 0 {
                learner.learn("/checkout");
            }
        }
        assert_eq!(learner.route("/checkout"), Some("/checkout"));
        assert_eq!((learner.places, learner.root.size()), (MAX_WORDS, MAX_WORDS + 1));
    }

    #[test]
    fn a_declared_route_has_the_paths_below_it() {
        let has = |path| has_route(path, "/users/*/orders");
        assert_eq!(
            ["/users/ada/orders", "/users/7/orders/1/", "/users/7", "/users/7/order"].map(has),
            [true, true, false, false]
        );
    }
}
