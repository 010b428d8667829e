/**
 * The schemas of the high availability API's requests and responses, by subject; start with cluster.ts. Other folders
 * import them from ../schemas.ts, which has the routes.
 *
 * May import: server/platform.
 *
 * @module
 */
