/**
 * Real nodes with PostgreSQL for system tests and benchmarks, with fault injection and clients that record the
 * outcome of each write.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * @module
 */
export * from "./cluster.ts";
export * from "./ledger.ts";
export * from "./node.ts";
export * from "./processes.ts";
export * from "./verdict.ts";
export * from "./wire.ts";
