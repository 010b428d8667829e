/**
 * A temporary cluster on this machine, shared by the demo, the test stand and the tests.
 *
 * Start with `cluster.ts`, which launches it, and `node.ts`, which injects faults. `ledger.ts` checks for lost
 * commits.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, cli/framework, server.
 *
 * @module
 */
