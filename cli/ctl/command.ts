/**
 * Defines `ctl` commands. The wrapper handles the common options, opens the session and closes it afterwards, so that
 * a command only has to call the API and print the result.
 *
 * @module
 */
import { type CliCommand, defineCommand, type Outcome } from "../framework/command.ts";
import { usageFailure } from "../framework/failure.ts";
import { listenForInterrupt } from "../framework/interrupt.ts";
import type { ArgumentTable, OptionTable, Values } from "../framework/options.ts";
import { resolveConnection } from "./connection.ts";
import { type Resolved, resolveNodeNames } from "./node_names.ts";
import type { CtlOptions } from "./options.ts";
import { CtlSession } from "./session.ts";

/** The timeout of quick lookups in a command whose `--timeout` covers long work. */
const LOOKUP_TIMEOUT_MS = 20_000;

/** Defines a command that calls a node's API. Node names in its arguments are resolved to IDs before it runs. */
export function ctlCommand<O extends OptionTable, A extends ArgumentTable>(
  definition: Omit<CliCommand<O, A>, "run"> & {
    run(input: { readonly options: Values<O>; readonly args: Resolved<Values<A>> }, session: CtlSession): Outcome;
  },
): CliCommand {
  return defineCommand({
    ...definition,
    async run({ options, args }, { io }): Outcome {
      // The group `ctl` adds these to each command below it.
      const common = options as CtlOptions;
      const asksForOtherFormat = (common.output ?? "json") !== "json";
      if (common.json && asksForOtherFormat) {
        throw usageFailure(`--json cannot be combined with --output ${common.output}`);
      }

      using signal = listenForInterrupt(io);
      // A command that waits for long work declares its own --timeout. Other commands need no separate lookup limit.
      const hasLongTimeout = definition.options?.["timeout"] !== undefined;
      const connection = await resolveConnection(io, common, hasLongTimeout ? LOOKUP_TIMEOUT_MS : Infinity);
      using session = new CtlSession(io, signal, common, connection);
      return await definition.run({ options, args: await resolveNodeNames(session.client, args) }, session);
    },
  });
}
