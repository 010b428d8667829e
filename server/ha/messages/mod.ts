/**
 * The user-visible text for the codes and values that the policy, the agents and the history produce. Start with
 * history.ts, on which policy.ts and trouble.ts build.
 *
 * May import: base, pg.
 *
 * @module
 */
