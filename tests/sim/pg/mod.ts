/**
 * The simulator of PostgreSQL's failover: the real state, policy and agent, on modelled servers and a
 * modelled log. Only tests import it.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * @module
 */
export { runPgSimulator } from "./main.ts";
export { type PgSimOptions, type PgSimReport, simulatePg } from "./run.ts";
