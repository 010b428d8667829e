/**
 * Evaluates the health rules, and presents the result. Start with findings.ts.
 *
 * @module
 */
