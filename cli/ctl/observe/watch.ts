/**
 * `ctl watch`, for compatibility with ramctrl. It repeats the output of a status command, or watches keys.
 *
 * @module
 */
import type { CliCommand } from "../../framework/command.ts";
import { optionalArgument, valueOption } from "../../framework/options.ts";
import { textType, wholeNumberType } from "../../framework/value_types.ts";
import { fetchNodeTable } from "../cluster/nodes.ts";
import { ctlCommand } from "../command.ts";
import { KEY_WATCH_OPTIONS, watchKeys } from "../kv/watch.ts";
import type { CtlSession } from "../session.ts";
import { printOrWatch, WATCH_INTERVAL_OPTION, type WatchOutput } from "../watch.ts";
import { fetchReplication } from "./replication.ts";
import { fetchClusterStatus } from "./status.ts";

type FetchView = (session: CtlSession) => Promise<WatchOutput>;

const VIEWS = new Map<string, FetchView>([
  ["cluster", fetchClusterStatus],
  ["status", fetchClusterStatus],
  ["nodes", fetchNodeTable],
  ["replication", fetchReplication],
]);

export const WATCH_COMMAND: CliCommand = ctlCommand({
  path: "ctl watch",
  instead: "ctl status --watch",
  aliases: ["ctl monitor"],
  summary: "Watch the cluster status, nodes or replication",
  about: [
    "If the output is not a terminal, each update is one line of JSON. With a key prefix or a key option, this " +
    "command is the same as pgraft ctl kv watch.",
  ],
  examples: {
    "pgraft ctl watch": "Refresh until Ctrl-C",
    "pgraft ctl watch replication --count 10 --interval 1": "Sample the lag ten times",
  },
  options: {
    count: valueOption(wholeNumberType("N", 1), "Exit after this many updates"),
    interval: WATCH_INTERVAL_OPTION,
    ...KEY_WATCH_OPTIONS,
  },
  args: {
    what: optionalArgument(
      { ...textType("WHAT"), offer: [...VIEWS.keys()] },
      "cluster (the default), status, nodes, replication, or a key prefix",
    ),
  },
  run: ({ options, args: { what } }, session) => {
    const { exact, from, previous, base64, interval, count } = options;
    const view = VIEWS.get(what ?? "cluster");
    const hasKeyOption = exact || previous || base64 || from !== null;
    // A word that names no view is a key prefix. With an option for keys, even a word such as `status` is one.
    if (!view || hasKeyOption) return watchKeys(session, options, what);
    return printOrWatch(session, interval, () => view(session), count ?? undefined);
  },
});
