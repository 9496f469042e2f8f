//! Renders a terminal screen as SVG for the documentation. Supports the numbered colours.

use std::fmt::Write as _;

/// The style of a character.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Style {
    /// One of the sixteen standard terminal colours.
    colour: Option<u8>,
    is_bold: bool,
    is_reversed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell {
    pub letter: char,
    pub style: Style,
}

impl Default for Cell {
    fn default() -> Cell {
        Cell { letter: ' ', style: Style::default() }
    }
}

impl Style {
    /// Applies the parameters of an SGR sequence (ECMA-48).
    pub fn apply_sgr(&mut self, parameters: &str) {
        let mut numbers = parameters.split(';').map(|number| number.parse().unwrap_or(0_u8));
        while let Some(number) = numbers.next() {
            match number {
                0 => *self = Style::default(),
                1 => self.is_bold = true,
                22 => self.is_bold = false,
                7 => self.is_reversed = true,
                27 => self.is_reversed = false,
                30..=37 => self.colour = Some(number - 30),
                90..=97 => self.colour = Some(number - 82),
                38 if numbers.next() == Some(5) => self.colour = numbers.next(),
                39 => self.colour = None,
                _ => {}
            }
        }
    }
}

/// The size of a character cell and of the margin, in pixels.
const WIDTH: usize = 8;
const HEIGHT: usize = 17;
const EDGE: usize = 12;

const BACKGROUND: &str = "#1c1f26";
const FOREGROUND: &str = "#d8dee9";
const COLOURS: [&str; 16] = [
    "#4c566a", "#e06c75", "#98c379", "#e5c07b", "#61afef", "#c678dd", "#56b6c2", "#d8dee9", "#7f8796", "#ff7b86",
    "#b5e890", "#ffd68a", "#8cc8ff", "#e29bf3", "#7fdbe6", "#ffffff",
];

/// Renders a screen as SVG.
pub fn render(rows: &[Vec<Cell>]) -> String {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let (width, height) = (columns * WIDTH + 2 * EDGE, rows.len() * HEIGHT + 2 * EDGE);
    let mut text = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" width=\"{width}\" height=\"{height}\">\n\
         <rect width=\"100%\" height=\"100%\" rx=\"6\" fill=\"{BACKGROUND}\"/>\n\
         <g font-family=\"ui-monospace, 'DejaVu Sans Mono', Menlo, Consolas, monospace\" font-size=\"13\">\n"
    );
    for (row, cells) in rows.iter().enumerate() {
        let mut at = 0;
        for run in cells.chunk_by(|one, other| one.style == other.style) {
            draw(&mut text, run, EDGE + at * WIDTH, EDGE + row * HEIGHT);
            at += run.len();
        }
    }
    text + "</g>\n</svg>\n"
}

fn draw(text: &mut String, run: &[Cell], x: usize, y: usize) {
    let Some(Cell { style, .. }) = run.first() else { return };
    let letters: String = run.iter().map(|cell| cell.letter).collect();
    let colour = style.colour.and_then(|colour| COLOURS.get(usize::from(colour))).copied().unwrap_or(FOREGROUND);
    let width = run.len() * WIDTH;
    if style.is_reversed {
        writeln!(text, "<rect x=\"{x}\" y=\"{y}\" width=\"{width}\" height=\"{HEIGHT}\" fill=\"{colour}\"/>").unwrap();
    }
    let colour = if style.is_reversed { BACKGROUND } else { colour };
    let weight = if style.is_bold { " font-weight=\"bold\"" } else { "" };
    // Position each word at its column, so that the font's character width does not matter.
    let mut x = x;
    for word in letters.split(' ') {
        let width = word.chars().count() * WIDTH;
        if !word.is_empty() {
            let word = word.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
            writeln!(
                text,
                "<text x=\"{x}\" y=\"{}\" textLength=\"{width}\" fill=\"{colour}\"{weight}>{word}</text>",
                y + 13
            )
            .unwrap();
        }
        x += width + WIDTH;
    }
}
