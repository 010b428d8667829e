import { join } from "node:path";
import {
  type Clock,
  pollUntil,
  present,
  removeIfThere,
  sendSignal,
  syncPath,
} from "../../base/mod.ts";
import { createBootstrapContent, NO_CONTENT } from "./bootstrap_content.ts";
import { readControl } from "./control_file.ts";
import { InstanceError } from "./errors.ts";
import { commandFailed } from "./faults.ts";
import { makePrivate, renameDurably, writeDurably } from "./files.ts";
import { refuseBadRules } from "./hba_rules.ts";
import { inspectDataDir } from "./inspect.ts";
import { INSTANCE_POLL_MS, type InstanceContext } from "./instance_context.ts";
import { pidsIn, runCommand } from "./processes.ts";
import { writeClosedFiles, writeStandbySignal } from "./render.ts";
import { groupStatements } from "./replication_role.ts";
import { runSingle } from "./single_user.ts";
import { removeCopy } from "./tablespaces.ts";
import type { BootstrapContent } from "./types.ts";

const INITDB_TIMEOUT_MS = 120_000;
/** How long a killed process may take to go. */
const KILL_TIMEOUT_MS = 10_000;

/** The same on every machine and release of its C library, so that indexes fit wherever data is copied. */
const LOCALES: readonly string[] = ["C.UTF-8", "C"];

/** Where a directory is made before it is renamed into place. */
export function stagingOf(dataDir: string): string {
  return `${dataDir}.pgraft-new`;
}

/** Removes the staging directory and kills any server that an earlier agent left in it. */
export async function clearStaging(context: InstanceContext): Promise<void> {
  const staging = stagingOf(context.dataDir);
  await killProcessesIn(context, staging);
  await removeCopy(context, staging);
}

/** Kills the server that runs in an unfinished copy, and waits for its end. */
export async function killProcessesIn(
  context: { readonly clock: Clock },
  staging: string,
): Promise<void> {
  for (const pid of pidsIn(staging)) sendSignal(pid, "SIGKILL");
  await pollUntil(() => pidsIn(staging).length === 0 ? true : null, {
    clock: context.clock,
    timeoutMs: KILL_TIMEOUT_MS,
    everyMs: INSTANCE_POLL_MS,
  });
}

async function initdb(
  context: InstanceContext,
  staging: string,
  { superuserPassword, locale: wanted, initdbOptions }: BootstrapContent,
): Promise<void> {
  const { binaries, superuser } = context.options;
  const pwFile = join(context.runDir, "initdb.password");
  const args = [
    "-D",
    staging,
    `--username=${superuser}`,
    "--encoding=UTF8",
    "--data-checksums",
    "--auth-local=peer",
    "--auth-host=scram-sha-256",
    ...initdbOptions,
  ];
  if (superuserPassword !== null) args.push(`--pwfile=${pwFile}`);
  try {
    if (superuserPassword !== null) {
      await writeDurably(pwFile, `${superuserPassword}\n`);
    }
    const locales = wanted === null ? LOCALES : [wanted];
    for (const locale of locales) {
      await removeIfThere(staging);
      await makePrivate(staging);
      const result = await runCommand(
        join(binaries.dir, "initdb"),
        [...args, `--locale=${locale}`],
        { clock: context.clock, timeoutMs: INITDB_TIMEOUT_MS },
      );
      if (result.code === 0) return;
      const canTryNext = /invalid locale/.test(result.stderr) &&
        locale !== locales.at(-1);
      if (!canTryNext) {
        throw commandFailed(
          `initdb in "${staging}"`,
          result,
          "Nothing was left behind; mend that, or initdb_locale and initdb_options in [postgresql]",
        );
      }
    }
  } finally {
    await removeIfThere(pwFile);
  }
}

/** Single-user mode: no port, no other session. */
async function createReplicationGroup(
  context: InstanceContext,
  staging: string,
): Promise<void> {
  const { replicationUser } = context.options;
  const statements = [
    ...groupStatements(replicationUser, false),
    "CHECKPOINT",
  ];
  const result = await runSingle(context, staging, statements);
  if (result.code === 0 && !/\b(ERROR|FATAL|PANIC):/.test(result.stderr)) {
    return;
  }
  throw commandFailed(
    `Creating the role "${replicationUser}"`,
    { ...result, stdout: "" },
    "Nothing was left behind; mend that and start again",
  );
}

async function checkEmpty(context: InstanceContext): Promise<void> {
  const state = await inspectDataDir(context);
  if (state.kind === "empty") return;
  throw new InstanceError(
    "foreign_data",
    state.kind === "unusable"
      ? state.reason
      : `"${context.dataDir}" holds the data of cluster ${state.systemId}: adopt it, or choose an empty directory`,
  );
}

/** Has `fill` make the data beside the empty data directory, and renames it when it is whole. */
export async function installDataDir<T>(
  context: InstanceContext,
  fill: (staging: string) => Promise<T>,
): Promise<T> {
  await checkEmpty(context);
  const staging = stagingOf(context.dataDir);
  await clearStaging(context);
  try {
    const result = await fill(staging);
    await renameDurably(staging, context.dataDir);
    return result;
  } finally {
    await clearStaging(context);
  }
}

/** Makes a new cluster beside the data directory, and renames it when it is whole. */
export async function initializeDataDir(
  context: InstanceContext,
  options: { readonly firstContent?: BootstrapContent } = {},
): Promise<{ systemId: string }> {
  const content = options.firstContent ?? NO_CONTENT;
  return await installDataDir(context, async (staging) => {
    await initdb(context, staging, content);
    await refuseBadRules(context, staging);
    await createReplicationGroup(context, staging);
    // Remove initdb's sample files, so that they are not backed up as the user's.
    await removeIfThere(join(staging, "pg_hba.conf"));
    await removeIfThere(join(staging, "pg_ident.conf"));
    await writeClosedFiles(context, staging);
    // This must precede standby.signal. It is the only time that the server is writable without a grant.
    await createBootstrapContent(context, staging, content);
    await writeStandbySignal(staging);
    await syncPath(staging);
    const control = await readControl(staging);
    if (typeof control === "string") {
      throw new InstanceError(
        "unreadable_data",
        `initdb's pg_control cannot be used, ${control}: check the disk`,
      );
    }
    return { systemId: present(control.systemId, "system id") };
  });
}
