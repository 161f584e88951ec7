//! The seeded random number generator of the tracker, the simulator and the tests.

/// `SplitMix64`: uniform, fast, and good enough to break ties. Not for secrets.
#[derive(Debug)]
pub struct Rng(u64);

impl Rng {
    /// Creates a generator. Equal seeds give equal sequences.
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// The next 64 random bits.
    pub const fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    /// A number below `end`, or 0 when `end` is 0.
    pub const fn below(&mut self, end: u64) -> u64 {
        let number = self.draw();
        if end == 0 { 0 } else { number % end }
    }

    /// An index below `length`, or 0 when `length` is 0.
    pub fn index(&mut self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).unwrap_or_default()
    }

    /// Picks an element uniformly.
    pub fn choose<T: Copy>(&mut self, among: &[T]) -> Option<T> {
        self.choose_index(among).map(|index| among[index])
    }

    /// Picks an index into `among` uniformly.
    pub fn choose_index<T>(&mut self, among: &[T]) -> Option<usize> {
        Some(self.index(among.len())).filter(|index| *index < among.len())
    }

    /// Picks an element uniformly.
    ///
    /// # Panics
    ///
    /// If `among` is empty.
    pub fn pick<'a, T>(&mut self, among: &'a [T]) -> &'a T {
        &among[self.index(among.len())]
    }

    /// A uniform number from 0 up to 1.
    pub const fn share(&mut self) -> f64 {
        #[expect(clippy::cast_precision_loss, reason = "53 bits are kept")]
        let share = (self.draw() >> 11) as f64 / (1_u64 << 53) as f64;
        share
    }

    /// A log-uniform number between `least` and `most`.
    pub fn between(&mut self, least: u64, most: u64) -> u64 {
        #[expect(
            clippy::cast_precision_loss,
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a random size, far below 2^53"
        )]
        let drawn = (least as f64 * (most as f64 / least as f64).powf(self.share())) as u64;
        drawn.clamp(least, most)
    }
}
