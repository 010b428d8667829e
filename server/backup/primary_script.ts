/**
 * Runs a script of `ctl rescue` on the primary, whose superuser may log in only over its own socket.
 *
 * The command offers the script at a socket that only the node's user can reach, and calls its node. The primary
 * downloads the script from that node over the members' channel, and feeds it to psql. So no table is held in memory or
 * in a file, and no caller of the API can bring a script of their own.
 */
import { join } from "node:path";
import { pathExists, pause, present, removeIfThere, sendSignal, systemClock, withTimeout } from "../../base/mod.ts";
import { newestEpoch } from "../../pg/cluster/mod.ts";
import { collectOutput, settingFlags, spawnCommand, START_SETTINGS } from "../../pg/instance/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { primaryToJson } from "../ha/responses.ts";
import type { ResponseOf } from "../platform/http/contract.ts";
import { Problem } from "../platform/http/problem.ts";
import type { RouteCall } from "../platform/http/route.ts";
import { Question } from "../platform/peers/question.ts";
import type { BACKUP_API } from "./schemas.ts";

const DOWNLOAD = "rescue";
/** The load of a table takes as long as it is large. */
export const MAX_SCRIPT_MS = 7 * 86_400_000;
/** Well below the idle limit of a download. */
const KEEP_ALIVE_MS = 5000;

/** How psql has ended. */
export type ScriptResult = ResponseOf<typeof BACKUP_API["POST /v1/rescue"]>;

function socketPathIn(socketDir: string): string {
  return join(socketDir, "rescue.sock");
}

/** The environment with which PostgreSQL's programs log in as the superuser, whatever a database's owner has set. */
export function superuserEnvironment(
  { socketDir, port }: { readonly socketDir: string; readonly port: number },
  superuser: string,
  database: string,
): Record<string, string> {
  const settings = { ...START_SETTINGS, search_path: "pg_catalog,pg_temp", local_preload_libraries: "" };
  return {
    PGHOST: socketDir,
    PGPORT: String(port),
    PGUSER: superuser,
    PGDATABASE: database,
    PGAPPNAME: "pgraft rescue",
    PGCLIENTENCODING: "UTF8",
    PGOPTIONS: settingFlags(Object.entries(settings)).join(" "),
  };
}

/**
 * The command's side. `run` calls the node. If the script throws, or this process ends, the primary kills psql.
 *
 * @throws {Error} What the script threw, or else what `run` threw.
 */
export async function offerScript(
  socketDir: string,
  script: AsyncIterable<string | Uint8Array> | readonly string[],
  run: () => Promise<ScriptResult>,
): Promise<ScriptResult> {
  const path = socketPathIn(socketDir);
  await removeIfThere(path);
  const listener = Deno.listen({ transport: "unix", path });
  const ended = new AbortController();
  const send = async (): Promise<void> => {
    using connection = await listener.accept().catch(() => null);
    const writer = connection?.writable.getWriter();
    ended.signal.addEventListener("abort", () => void writer?.abort().catch(() => {}));
    const write = async (piece: string | Uint8Array): Promise<boolean> =>
      await writer?.write(typeof piece === "string" ? new TextEncoder().encode(piece) : piece).then(
        () => !ended.signal.aborted,
        () => false,
      ) ?? false;
    for await (const piece of script) if (!await write(piece)) return;
    for (let piece = "\n\\quit\n"; await write(piece); piece = "\n") {
      await pause(systemClock(), KEEP_ALIVE_MS, ended.signal);
    }
  };
  const running = run().finally(() => {
    ended.abort();
    listener.close();
  });
  const [sent] = await Promise.allSettled([send(), running]);
  await removeIfThere(path);
  if (sent.status === "rejected") throw sent.reason;
  return await running;
}

async function openOfferedScript({ local }: Ha): Promise<ReadableStream<Uint8Array<ArrayBuffer>> | null> {
  if (!local) return null;
  const path = socketPathIn(local.instance.data.socketDir);
  return (await Deno.connect({ transport: "unix", path }).catch(() => null))?.readable ?? null;
}

async function runPsql(ha: Ha, from: number, database: string): Promise<ScriptResult> {
  const { node } = ha;
  const { binaries, instance } = present(ha.local, "the primary's PostgreSQL");
  const { superuser, listen: { port } } = node.config.postgresql;
  const peer = node.otherMembers().find(({ id }) => id === from);
  const ended = new AbortController();
  const signal = AbortSignal.any([node.signal, ended.signal]);
  const script = peer ? ReadableStream.from(node.peers.download(peer, DOWNLOAD, signal)) : await openOfferedScript(ha);
  if (!script) throw new Problem("conflict", "No pgraft ctl rescue offers a script");
  await using held = new AsyncDisposableStack();
  held.defer(() => script.cancel().catch(() => {}));
  held.defer(() => ended.abort());
  const psql = spawnCommand(join(binaries.dir, "psql"), ["-XqAt", "--set=ON_ERROR_STOP=on", "--file=-"], {
    env: superuserEnvironment({ socketDir: instance.data.socketDir, port }, superuser, database),
  });
  let isRunning = true;
  const exited = psql.status.finally(() => {
    isRunning = false;
    ended.abort();
  });
  // A whole script ends psql before the download ends. Otherwise its sender has given up, and nothing must be committed.
  const fed = script.pipeTo(psql.stdin, { signal, preventClose: true, preventAbort: true }).catch((error) => error)
    .then(async (error) => {
      // A broken pipe means that psql is ending, and its own exit code tells why.
      if (isRunning && !(error instanceof Deno.errors.BrokenPipe)) sendSignal(psql.pid, "SIGKILL");
      await psql.stdin.abort().catch(() => {});
    });
  const [output, errors, { code }] = await Promise.all([
    collectOutput(psql.stdout),
    collectOutput(psql.stderr),
    exited,
    fed,
  ]);
  return { code, output, errors };
}

/** The nodes' side. Returns what has the primary run the script that is offered on this machine. */
export function relayScripts(ha: Ha): (database: string, call: RouteCall) => Promise<ScriptResult> {
  const { node } = ha;
  node.peers.downloads.push((name) => name === DOWNLOAD ? openOfferedScript(ha) : Promise.resolve(null));
  const question = new Question(
    node,
    "rescue",
    ({ from, database }: { from: number; database: string }) => runPsql(ha, from, database),
    { timeoutMs: MAX_SCRIPT_MS, isChange: true },
  );
  return async (database, call) => {
    if (!ha.local || !await pathExists(socketPathIn(ha.local.instance.data.socketDir))) {
      throw new Problem("conflict", "No pgraft ctl rescue waits on this node's machine");
    }
    const primary = primaryToJson(await ha.confirmedFor(call));
    const epoch = newestEpoch(ha.state());
    if (!primary) throw new Problem("conflict", "No primary is open; pgraft ctl explain says why");
    const answer = question.ask(primary.id, { from: node.id, database });
    // A primary that is frozen or cut off would never answer.
    while (newestEpoch(ha.state()) === epoch && !node.signal.aborted) {
      const result = await withTimeout(answer, { clock: node.clock, timeoutMs: KEEP_ALIVE_MS, signal: node.signal });
      if (result) return result.value;
    }
    answer.catch(() => {});
    throw new Problem("outcome_unknown", "The primary has changed, or this node stops");
  };
}
