/**
 * The side of `pgraft adopt` that the operator runs. It orders the steps, and changes the members only through them.
 *
 * Start with `procedures.ts`, and then `local.ts`, the simplest procedure. `attempt.ts` has what they all build on.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, server/adopt, server/members.
 *
 * @module
 */
export { type AdoptionOutcome, type AdoptionPorts, Attempt } from "./attempt.ts";
export { cutOver, cutOverAt, redraft } from "./cut_over.ts";
export { PROCEDURES } from "./procedures.ts";
export { readReplicaStatus } from "./remote.ts";
