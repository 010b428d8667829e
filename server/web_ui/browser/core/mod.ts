/**
 * What the web UI's views are built on: the state, rendering, the API client, and shared components. It knows no
 * particular view. Start with `types.ts` and `state.js`.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: server/api, server/backup, server/cluster_config, server/health, server/operations, server/status.
 *
 * @module
 */
