/**
 * Access to Linux: files, processes, users, cgroups and the C library. base/mod.ts exports all of it. Start with
 * files.ts, and with destroy.ts, which every deletion of data goes through.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base.
 *
 * @module
 */
