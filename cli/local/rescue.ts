import { resolve } from "node:path";
import { clipIdentifier, parseLsn, pollUntil, resetPriority, systemClock, type ValueType } from "../../base/mod.ts";
import type { RestoreTarget } from "../../pg/backup/archive/mod.ts";
import type { RestoreChoice } from "../../server/backup/repository/find_plan.ts";
import type { TableName } from "../../server/backup/restore/temporary_instance.ts";
import type { BackupsJson } from "../../server/backup/schemas.ts";
import { CtlClient } from "../ctl/client.ts";
import { CTL_OPTIONS } from "../ctl/options.ts";
import { type CliCommand, type CliContext, defineCommand, type Outcome } from "../framework/command.ts";
import { usageFailure } from "../framework/failure.ts";
import { listenForInterrupt, TERMINAL_SIGNALS } from "../framework/interrupt.ts";
import { requiredArgument, valueOption, type Values } from "../framework/options.ts";
import { ProgressPrinter } from "../framework/progress.ts";
import { textType, valueType } from "../framework/value_types.ts";
import { loadLocalConfig } from "./node_flags.ts";
import { previewText, SHARED_OPTIONS, WANTED_STATE_TYPE } from "./restore.ts";

const IDENTIFIER = String.raw`"(?:[^"]|"")+"|[^".\s]+`;
const TABLE_PATTERN = new RegExp(`^(?:(${IDENTIFIER})\\.)?(${IDENTIFIER})$`);

export const TABLE_TYPE: ValueType<TableName> = valueType(
  "TABLE",
  `a table as in SQL, such as orders, sales.orders or '"Open Orders"'`,
  (text) => {
    const [, schema, name] = TABLE_PATTERN.exec(text) ?? [];
    return name === undefined ? null : { schema: schema === undefined ? null : unquote(schema), name: unquote(name) };
  },
);

function unquote(identifier: string): string {
  return clipIdentifier(
    identifier.startsWith('"')
      ? identifier.slice(1, -1).replaceAll('""', '"')
      : identifier.replaceAll(/[A-Z]/g, (letter) => letter.toLowerCase()),
  );
}

const COPY_OPTIONS = {
  database: valueOption(textType("DATABASE"), "Restore only this database, which needs less room"),
  dir: valueOption(textType("DIRECTORY"), "Where the copy is kept; by default scratch_dir in [backup]"),
  ...CTL_OPTIONS,
  ...SHARED_OPTIONS,
};

const ABOUT_COPY = "Run it on a data member's machine that has room for a second copy. " +
  "The copy has only a socket, and Ctrl-C removes it. pgraft restore bootstraps a new cluster instead.";

interface RescueRequest extends Values<typeof COPY_OPTIONS> {
  readonly to: RestoreTarget;
  readonly beforeDrop: TableName | null;
}

const UPLOAD_SLACK_MS = 5000;
const UPLOAD_POLL_MS = 250;

function fetchBackups(client: CtlClient): Promise<BackupsJson | null> {
  return client.call("GET /v1/backups").catch(() => null);
}

/** Waits for the next upload if the target may depend on it, as the drop of a table a moment ago does. */
async function waitForUpload(
  client: CtlClient,
  to: RestoreTarget,
  intervalMs: number,
  signal: AbortSignal,
  print: (text: string) => void,
): Promise<void> {
  const wantedMs = Math.min(Date.now(), to.kind === "time" ? to.atMs : Infinity);
  const isArchived = await pollUntil(async () => {
    const answer = await fetchBackups(client);
    const isBackup = to.kind === "name" && answer?.backups.some(({ id, name }) => [id, name].includes(to.name));
    if (isBackup || (answer?.archive?.archived_at_ms ?? Infinity) >= wantedMs) return true;
    print("Waiting for the latest commits to be archived");
    return null;
  }, { clock: systemClock(), timeoutMs: intervalMs + UPLOAD_SLACK_MS, everyMs: UPLOAD_POLL_MS, signal });
  signal.throwIfAborted();
  if (!isArchived) print("Warning: the archive is behind, so the latest commits are not searched or restored");
}

/** A copy of the cluster may write to the same target. Without an answer from the node, all archives are searched. */
async function askForOwnArchive(client: CtlClient, { to }: RescueRequest): Promise<Partial<RestoreChoice>> {
  const { archive, backups: current = [], former_archives: former = [] } = await fetchBackups(client) ?? {};
  const old = former.findLast((one) =>
    to.kind === "time" && to.atMs <= one.archived_at_ms && one.backups.some(({ ended_at_ms }) => ended_at_ms <= to.atMs)
  );
  const own = old ?? archive;
  if (!own) return {};
  const backups = old?.backups ?? current;
  const known = {
    archive: own.id,
    lsn: parseLsn(own.lsn) ?? 0,
    atMs: own.archived_at_ms ?? 0,
    damaged: backups.flatMap(({ id, damage }) => damage === null ? [] : id),
  };
  // An earlier time may be in the archive from before a restore.
  const isEarlier = to.kind === "time" && backups.every(({ ended_at_ms }) => to.atMs < ended_at_ms);
  return isEarlier ? { known } : { known, archive: own.id };
}

async function rescue(request: RescueRequest, context: CliContext): Outcome {
  const { api, cluster, clusterName, config: file, json, output, timeout, dir, archive } = request;
  if (api.length > 0 || cluster !== null || json || output !== null) {
    throw usageFailure(
      "This command works on this machine's node, and prints text: leave out --api, PGRAFT_API, --cluster and --output",
    );
  }
  const { io } = context;
  const directory = dir === null ? null : resolve(dir);
  const config = await loadLocalConfig(context, file === null ? [] : ["--config", file], { makesDirectories: true });
  // A restore must not run at a higher CPU priority than PostgreSQL.
  resetPriority();
  const server = await import("../../server/mod.ts");
  using signal = listenForInterrupt(io, TERMINAL_SIGNALS);
  const progress = new ProgressPrinter(io);
  return await progress.follow("Nothing was restored", signal, async () => {
    using client = new CtlClient({
      addresses: [{ socket: config.api.socket }],
      token: null,
      clusterName,
      tls: {},
      timeoutMs: timeout,
      shortTimeoutMs: timeout,
      signal,
      onRetry: (why) => Promise.resolve(progress.print(`${why}; retrying`)),
    });
    await waitForUpload(client, request.to, config.backup.uploadIntervalMs, signal, progress.print);
    const options = {
      ...request,
      ...await askForOwnArchive(client, request),
      ...archive !== null && { archive },
      dir: directory,
      isDryRun: request.dryRun,
      signal,
      onProgress: progress.print,
    };
    await server.previewRestore(config, options, (open) => progress.printResult(previewText(open)));
  });
}

export const PREVIEW_COMMANDS: readonly CliCommand[] = [
  defineCommand({
    path: "ctl backup open",
    aliases: ["ctl backup restore"],
    summary: "Open a backup read-only beside the cluster",
    about: [ABOUT_COPY],
    examples: { "pgraft ctl backup open before-migration": "See the database as that backup has it" },
    options: COPY_OPTIONS,
    args: { backup: requiredArgument(textType("BACKUP"), "Its ID or name") },
    run: ({ options, args }, context) =>
      rescue({ ...options, to: { kind: "name", name: args.backup }, beforeDrop: null }, context),
  }),
  defineCommand({
    path: "ctl rescue",
    heading: "Operate",
    summary: "Open a past second beside the cluster, to get a table back",
    about: ["The past state is opened read-only, and the cluster is not changed. Copy back with pg_dump.", ABOUT_COPY],
    examples: {
      "pgraft ctl rescue --before-drop orders": "See all databases just before the DROP TABLE",
      "pgraft ctl rescue --time 14:05:30 --database shop": "See one database as it was before a wrong UPDATE",
    },
    options: {
      time: valueOption(
        WANTED_STATE_TYPE,
        `The state: ${WANTED_STATE_TYPE.allowed}; without a zone, this machine's applies`,
      ),
      beforeDrop: valueOption(TABLE_TYPE, "The state just before the last commit that dropped this table"),
      ...COPY_OPTIONS,
    },
    run: ({ options: { time, ...options } }, context) => {
      if ((time === null) === (options.beforeDrop === null)) throw usageFailure("Give either --time or --before-drop");
      return rescue({ ...options, to: time?.(context.io.now()) ?? { kind: "latest" } }, context);
    },
  }),
];
