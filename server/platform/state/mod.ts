/**
 * The replicated state machine. Each feature contributes a `StatePart`: a state, and a reducer for its commands. Start
 * with machine.ts, which applies commands, and propose.ts, which commits them.
 *
 * May import: base, pg, raft, server/platform/http, server/platform/os.
 *
 * @module
 */
