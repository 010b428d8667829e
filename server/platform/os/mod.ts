/**
 * What a node needs from the operating system and the runtime: users and privileges, locks, scheduling priority and
 * memory. Start with user.ts and root_files.ts, the only files that make privileged calls.
 *
 * May import: base, server/platform/observe.
 *
 * @module
 */
