/**
 * The larger sections of the table of settings, and the types of their values. Start with value_types.ts, which
 * describes a setting's definition.
 *
 * May import: base, pg.
 *
 * @module
 */
