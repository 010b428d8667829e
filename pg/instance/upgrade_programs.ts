import { cp } from "node:fs/promises";
import { join } from "node:path";
import { listNames, removeIfThere } from "../../base/mod.ts";
import type { Binaries } from "./binaries.ts";
import { InstanceError } from "./errors.ts";
import type { InstanceContext } from "./instance_context.ts";
import { runCommand } from "./processes.ts";
import type { PresentData } from "./types.ts";

/** A step of an upgrade that runs for a week is considered stuck. */
const STEP_TIMEOUT_MS = 7 * 24 * 3_600_000;
const MAX_SHOWN_LINES = 20;
const MAX_JOBS = 8;
const MIB = 1024 * 1024;

/** What pg_upgrade does not carry over: configuration, certificates and the copy's mark. */
const CARRIED_OVER = /\.(conf|crt|crl|key|pem)$|^conf\.d$|^pgraft_copy$/;

/** No standby confirms commits, no subscription may consume changes, and 17.0 to 17.5 refuse a limit on slots. */
const ALONE = [
  "synchronous_standby_names=",
  "max_logical_replication_workers=0",
  "max_slot_wal_keep_size=-1",
];
/** A copy must take neither the archive nor the memory of a server that runs beside it. */
const AS_COPY = [
  ...ALONE,
  "archive_mode=off",
  "shared_buffers=128MB",
  "huge_pages=off",
];

/** The version that an upgrade leads to. */
export interface UpgradeTarget {
  /** The new programs. */
  readonly binaries: Binaries;
  /** More options of initdb. Up to version 15, pg_upgrade needs the old locale from them. */
  readonly initdbOptions: readonly string[];
  /** Ends the upgrade early. */
  readonly signal: AbortSignal;
}

/** The places of one upgrade. */
export interface UpgradeSite {
  readonly context: InstanceContext;
  readonly target: UpgradeTarget;
  readonly data: PresentData;
  /** Holds the two directories below, and pg_upgrade's reports after a failure. */
  readonly workDir: string;
  readonly newDir: string;
  /** The copy of the old data for a rehearsal. */
  readonly copyDir: string;
}

async function run(
  { context: { clock }, target: { signal }, workDir }: UpgradeSite,
  program: string,
  args: readonly string[],
): Promise<void> {
  const { code, stdout, stderr } = await runCommand(program, args, {
    clock,
    signal,
    timeoutMs: STEP_TIMEOUT_MS,
    directory: workDir,
  });
  if (code === 0) return;
  const lines = `${stdout}\n${stderr}`.split("\n").filter((line) =>
    line.trim() !== "" && !line.endsWith(" ok")
  );
  throw new InstanceError(
    "command_failed",
    [`${program} failed:`, ...lines.slice(-MAX_SHOWN_LINES)].join("\n"),
  );
}

function asFlags(settings: readonly string[]): string[] {
  return settings.flatMap((setting) => ["-c", setting]);
}

/** Makes the empty database of the new version, and checks that it accepts the old configuration. */
export async function initializeTarget(site: UpgradeSite): Promise<void> {
  const { context: { options, dataDir }, target, data, newDir } = site;
  const { dir, major } = target.binaries;
  const noChecksums = major < 18 ? [] : ["--no-data-checksums"];
  await run(site, join(dir, "initdb"), [
    `--pgdata=${newDir}`,
    `--username=${options.superuser}`,
    "--encoding=UTF8",
    ...target.initdbOptions,
    `--wal-segsize=${data.segmentBytes / MIB}`,
    ...data.hasChecksums ? ["--data-checksums"] : noChecksums,
  ]);
  for (const name of await listNames(dataDir)) {
    if (!CARRIED_OVER.test(name)) continue;
    await cp(join(dataDir, name), join(newDir, name), {
      recursive: true,
      dereference: true,
    });
  }
  await run(site, join(dir, "postgres"), ["-C", "port", "-D", newDir]);
}

/** Replays the rehearsal's copy and shuts it down. Single-user mode starts no worker that could reach other servers. */
export async function recoverCopy(site: UpgradeSite): Promise<void> {
  const { context: { options }, copyDir } = site;
  await removeIfThere(join(copyDir, "standby.signal"));
  await run(site, join(options.binaries.dir, "postgres"), [
    "--single",
    "-D",
    copyDir,
    ...asFlags(AS_COPY),
    "postgres",
  ]);
}

/** Runs pg_upgrade. It copies the files, so the old directory stays usable. */
export async function runPgUpgrade(
  site: UpgradeSite,
  oldDir: string,
): Promise<void> {
  const { context: { options, socketDirs, runDir }, target, newDir } = site;
  // Its servers have only a socket, whose name must differ from that of the node's server.
  const port = options.listen.port === 1 ? 2 : 1;
  const oldSettings = oldDir === site.copyDir ? AS_COPY : ALONE;
  await run(site, join(target.binaries.dir, "pg_upgrade"), [
    `--old-bindir=${options.binaries.dir}`,
    `--new-bindir=${target.binaries.dir}`,
    `--old-datadir=${oldDir}`,
    `--new-datadir=${newDir}`,
    `--old-port=${port}`,
    `--new-port=${port}`,
    `--old-options=${asFlags(oldSettings).join(" ")}`,
    `--new-options=${asFlags(AS_COPY).join(" ")}`,
    `--socketdir=${socketDirs[0] ?? runDir}`,
    `--username=${options.superuser}`,
    `--jobs=${Math.min(navigator.hardwareConcurrency, MAX_JOBS)}`,
  ]);
}
