/**
 * A stand-in for `@std/http`: server-sent events, with the same names and types.
 * See `std_stand_ins/README.md`.
 *
 * @module
 */
export * from "./server_sent_event_stream.ts";
