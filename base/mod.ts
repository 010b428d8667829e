/**
 * Basic utilities: assertions, clocks, deadlines, waiting, scopes, random numbers, units, addresses, ports, LSNs, spelling
 * suggestions, small buffers, binary formats, files, server-sent events, OS users and permissions, thread priority and process
 * statistics. This module imports no other module of pgraft.
 *
 * May import: no other folder.
 *
 * @module
 */
export * from "./address.ts";
export * from "./address_cache.ts";
export * from "./bytes.ts";
export * from "./os/cgroup.ts";
export * from "./clock.ts";
export * from "./os/destroy.ts";
export * from "./errors.ts";
export * from "./event_stream.ts";
export * from "./os/files.ts";
export * from "./formats.ts";
export * from "./lsn.ts";
export * from "./ports.ts";
export * from "./os/processes.ts";
export * from "./program.ts";
export * from "./random.ts";
export * from "./scope.ts";
export * from "./sequence_map.ts";
export * from "./text.ts";
export * from "./units.ts";
export * from "./value_types.ts";
export * from "./wait.ts";
