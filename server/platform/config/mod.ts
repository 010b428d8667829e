/**
 * Defines a node's settings, and loads them from its file, the environment and flags. Start with settings.ts, the table
 * of settings, and load.ts.
 *
 * To add a setting, add a `defineSetting()` to its section, and read `node.config.SECTION.PROPERTY` where it is needed.
 * Its flag, variable, help and type are derived from that definition; `deno task docs tables` updates the reference.
 *
 * May import: base, pg, raft, server/platform/config/sections, server/platform/observe, server/platform/os.
 *
 * @module
 */
