//! Line and bar charts as SVG, for a page that styles them or as standalone images.

mod drawing;
mod image;
mod scale;

pub use drawing::{Drawing, HEIGHT, Line, WIDTH};
pub use image::{bars, image};
pub use scale::{Mark, Scale};
