/**
 * The heap settings of a node. V8 reads flags only from the command line, so they are compiled into the binary.
 *
 * The young generation is 4 MB instead of 16: most objects of a request are dead by then, and each collection, which
 * delays all requests, is shorter. The old generation is first collected at 128 MB instead of at twice the live size:
 * otherwise a node with little data would collect it every few seconds under load.
 */
export const V8_FLAGS =
  "--v8-flags=--max-semi-space-size=4,--initial-old-space-size=128";
