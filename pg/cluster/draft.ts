/**
 * A type for building read-only records field by field.
 *
 * @module
 */

/**
 * A record that is still being built, so that optional fields can be set with plain `if` statements. An unset field
 * stays absent, as it would be after a round trip through JSON.
 */
export type Draft<T> = { -readonly [Key in keyof T]: T[Key] };
