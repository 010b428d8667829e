/**
 * The flags with which Deno runs pgraft: V8's heap settings, and the permissions.
 *
 * @module
 */

/**
 * The heap settings of a node. V8 reads flags only from the command line.
 *
 * The young generation is 4 MB instead of 16: most objects of a request are dead by then, and each collection, which
 * delays all requests, is shorter. The memory saver mode collects the old generation before it has grown much,
 * which halves the memory of a busy node at the cost of some CPU time.
 */
export const V8_FLAGS = "--v8-flags=--max-semi-space-size=4,--memory-saver-mode";

/**
 * What the program may do. Deno opens /proc only to a program that has all eight permissions without any limit, and a
 * node needs /proc to find and fence PostgreSQL's processes. So none can be narrowed, and the sandbox is that of the
 * systemd unit or the container.
 */
const PERMISSION_FLAGS: readonly string[] = [
  "--allow-read", // The configuration, the data and /proc.
  "--allow-write", // The data, sockets and logs.
  "--allow-net", // Peers, the API, the router and PostgreSQL.
  "--allow-env", // Settings, and the environment of PostgreSQL's programs.
  "--allow-run", // PostgreSQL's programs, the guard, hooks and signals.
  "--allow-ffi", // The C library: the router's sockets, and dropping root.
  "--allow-sys", // The user, network interfaces, free space and priority.
  "--allow-import", // Only for /proc: the program imports nothing from the network.
];

/**
 * The flags of `deno run` for the bundle. It loads no other code, and ignores any deno.json or package.json near it.
 */
export const BUNDLE_FLAGS: readonly string[] = [
  "--no-config",
  "--no-remote",
  "--no-npm",
  "--unstable-no-legacy-abort",
  V8_FLAGS,
  ...PERMISSION_FLAGS,
];
