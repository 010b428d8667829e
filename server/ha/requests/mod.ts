/**
 * Operators' requests and jobs.
 *
 * May import: base, pg, server/ha, server/ha/availability, server/ha/messages, server/platform.
 *
 * @module
 */
