/**
 * Carries out operator requests and scheduled jobs. Start with switchover.ts for a request, and schedule.ts for jobs.
 *
 * May import: base, pg, server/ha, server/ha/availability, server/ha/checks, server/ha/messages, server/platform.
 *
 * @module
 */
