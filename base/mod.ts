/**
 * Basic utilities: assertions, clocks, deadlines, waiting, random numbers, units, addresses, ports, LSNs, spelling
 * suggestions, small buffers, files, server-sent events, OS users and permissions, thread priority and process
 * statistics. This module imports no other module of pgraft.
 *
 * @module
 */
export * from "./access.ts";
export * from "./account.ts";
export * from "./address.ts";
export * from "./assert.ts";
export * from "./backoff.ts";
export * from "./bytes.ts";
export * from "./clock.ts";
export * from "./deadlines.ts";
export * from "./errors.ts";
export * from "./event_stream.ts";
export * from "./every.ts";
export * from "./file_limit.ts";
export * from "./files.ts";
export * from "./flags.ts";
export * from "./heartbeats.ts";
export * from "./ip.ts";
export * from "./json.ts";
export * from "./lsn.ts";
export * from "./nearest.ts";
export * from "./nice.ts";
export * from "./parallel.ts";
export * from "./ports.ts";
export * from "./probe_port.ts";
export * from "./process_stat.ts";
export * from "./processes.ts";
export * from "./random.ts";
export * from "./raw_response.ts";
export * from "./sequence_map.ts";
export * from "./share_result.ts";
export * from "./slab.ts";
export * from "./socket_path.ts";
export * from "./sql_quote.ts";
export * from "./tasks.ts";
export * from "./tls_errors.ts";
export * from "./units.ts";
export * from "./deno_flags.ts";
export * from "./value_type.ts";
export * from "./wait.ts";
export * from "./waker.ts";
