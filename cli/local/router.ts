/**
 * `pgraft router`: runs a standalone router until it receives a signal.
 *
 * @module
 */
import { type CliCommand, defineCommand } from "../framework/command.ts";
import { parseRouterOptions, ROUTER_OPTIONS } from "./router_options.ts";

export const ROUTER_COMMAND: CliCommand = defineCommand({
  path: "router",
  summary: "Run a standalone connection router",
  about: [
    "A standalone router is stateless and is not a cluster node, so its sessions survive the restart or replacement " +
    "of any node. Create its token with pgraft ctl token create NAME --permission route. " +
    "The pg_hba rules must allow connections from this host.",
  ],
  examples: {
    "pgraft router --api https://10.0.0.1:8008 --token-file router.token --ca-file ca.crt":
      "Route connections for the applications on this host",
  },
  options: ROUTER_OPTIONS,
  run: async ({ options }, { io }) => {
    const config = parseRouterOptions(options);
    const { runStandaloneRouter } = await import("../../server/router/standalone/run.ts");
    const { configureLogging } = await import("../../server/platform/observe/logging.ts");
    const logging = configureLogging({ level: "info", format: "text", node: { id: 0, name: "router" } });

    // The first signal drains the sessions, and the second closes them at once.
    const drain = new AbortController();
    const force = new AbortController();
    const release = io.onInterrupt(() => {
      if (drain.signal.aborted) force.abort();
      else drain.abort();
    }, ["SIGTERM"]);
    try {
      await runStandaloneRouter({ ...config, signal: drain.signal, force: force.signal });
    } finally {
      release();
      await logging.dispose();
    }
  },
});
