/**
 * What all `pgraft ctl` commands share: the API client, the session and output formats.
 *
 * May import: base, cli/framework, server.
 *
 * @module
 */
