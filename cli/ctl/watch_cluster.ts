import type { CliCommand } from "../command.ts";
import { optionalArgument, valueOption } from "../options.ts";
import { textType, wholeNumberType } from "../text_types.ts";
import { fetchReplication } from "./member_list.ts";
import { fetchNodeTable } from "./nodes.ts";
import { ctlCommand, type CtlSession } from "./session.ts";
import { fetchClusterStatus } from "./status.ts";
import {
  printOrWatch,
  WATCH_INTERVAL_OPTION,
  type WatchOutput,
} from "./watch.ts";
import { KEY_WATCH_OPTIONS, watchKeys } from "./watch_keys.ts";

const VIEWS: ReadonlyMap<
  string,
  (session: CtlSession) => Promise<WatchOutput>
> = new Map([
  ["cluster", fetchClusterStatus],
  ["status", fetchClusterStatus],
  ["nodes", fetchNodeTable],
  ["replication", fetchReplication],
]);

/** `pgraft ctl watch`. */
export const WATCH_COMMAND: CliCommand = ctlCommand({
  path: "ctl watch",
  aliases: ["ctl monitor"],
  summary:
    "Watch the leader, the term and the members as the contacted node sees them",
  about: [
    "Without a terminal, each frame is a line of JSON. With a key prefix or an option for keys, it is pgraft ctl kv watch.",
  ],
  examples: [
    { line: "pgraft ctl watch", does: "Refresh until Ctrl-C" },
    {
      line: "pgraft ctl watch replication --count 10 --interval 1",
      does: "Sample the lag ten times",
    },
  ],
  options: {
    count: valueOption(wholeNumberType("N", 1), {
      help: "End after this many frames",
    }),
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
    if (!view || exact || previous || base64 || from !== null) {
      return watchKeys(session, options, what);
    }
    return printOrWatch(
      session,
      interval,
      () => view(session),
      count ?? Infinity,
    );
  },
});
