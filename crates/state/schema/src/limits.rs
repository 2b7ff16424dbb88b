//! Limits on schemas, stored values and programs.

/// The columns of a table, including those that were dropped, as in PostgreSQL.
pub const COLUMNS_MAX: u16 = 1_600;

/// The columns of a primary key, as in PostgreSQL.
pub const KEY_COLUMNS_MAX: usize = 32;

/// The check constraints of a table.
pub const CHECKS_MAX: usize = 256;

/// The unique constraints and unique indexes of a table.
pub const UNIQUES_MAX: usize = 64;

/// The length of a `character(n)` column, whose padding is added whenever a value is read.
pub const PADDED_LENGTH_MAX: i32 = 10_000;

/// The digits on each side of the decimal point of a stored number, because parsing is quadratic.
pub const NUMBER_DIGITS_MAX: usize = 1_000;

/// The digits of a stored number's exponent.
pub const EXPONENT_DIGITS_MAX: usize = 3;

/// The nodes of a program.
pub const PROGRAM_NODES_MAX: usize = 4_096;

/// The nesting of a program.
pub const PROGRAM_DEPTH_MAX: usize = 100;

/// The cost of a row's filter, of its assignments, or of its checks, which is about the bytes that
/// their operations read.
pub const PROGRAM_COST_MAX: usize = 64 << 20;

/// The cost of all rows of a command. A log entry that has reached it puts off further commands.
pub const COMMAND_COST_MAX: usize = 1 << 30;
