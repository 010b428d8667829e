/**
 * What the web UI's views are built on: the state, rendering, the API client, and shared components. It knows no
 * particular view. Start with `types.ts` and `state.js`.
 *
 * May import: server/api, server/backup, server/cluster_config, server/health, server/operations, server/status.
 *
 * @module
 */
