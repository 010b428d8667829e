/**
 * The subdirectories of `node.data_dir` that several features use. A file with one owner is named in its owner's
 * module.
 *
 * @module
 */

/** The Raft log and its snapshots. */
export const RAFT_DIRECTORY = "raft";
/** The durable state of the PostgreSQL agent. */
export const AGENT_DIRECTORY = "ha";
/** PostgreSQL's private socket, its log, and other runtime files. */
export const RUN_DIRECTORY = "run";
