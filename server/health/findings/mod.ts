/**
 * Evaluates the health rules, and presents the result. Start with findings.ts.
 *
 * May import: base, server/ha, server/health, server/health/measure, server/health/rules, server/platform,
 * server/status.
 *
 * @module
 */
