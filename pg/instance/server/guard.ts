/**
 * The guard: a shell process that stops PostgreSQL if the agent dies (R8). Without it, a primary whose agent is dead
 * would keep accepting connections after the cluster has failed over. A restarted agent takes over by writing its own
 * token to a file, which disarms the previous guard.
 *
 * @module
 */
import { join } from "node:path";
import { inNewSession } from "../../../base/mod.ts";
import { childEnvironment } from "../host/environment.ts";
import { feed } from "../host/subprocess.ts";
import type { DataDir } from "../host/data_dir.ts";
import { writeDurably } from "../host/disk.ts";
import { InstanceError } from "../host/errors.ts";
import { settleWithin } from "../host/polling.ts";
import { SERVER_PROGRAMS } from "../host/processes.ts";

const READY_TIMEOUT_MS = 5_000;
/** The script counts time in steps of `sleep 0.1`. */
const STEP_MS = 100;
/** How many steps PostgreSQL has to exit after SIGQUIT before it is killed. */
const STOP_STEPS = 20;
/** In the run directory. It holds the token of the one agent whose guard may act. */
export const GUARD_TAKEOVER_FILE = "guard.takeover";
const GUARD_TOKEN = crypto.randomUUID();

/**
 * Blocks on stdin, which closes when the agent dies. Unless another agent writes its token within the grace period, it
 * stops the server that it was started for (R8).
 *
 * The `postgres` processes in the data directory belong to that server while its postmaster runs, or while
 * postmaster.pid names it after a crash. `survivors` checks this after listing them, so the list never includes a later
 * server. Field 22 of /proc/PID/stat is the start time, which detects a reused PID.
 */
const GUARD_SCRIPT = `
token=$1 file=$2 data=$3 grace=$4 quit_steps=$5 pid=$6 start_time=$7
taken() { read -r now <"$file" && [ "$now" != "$token" ]; }
inside() { [ "/proc/$1/cwd" -ef "$data" ]; }
running() { inside "$pid" && read -r stat <"/proc/$pid/stat" && set -- $stat && [ "\${22}" = "$start_time" ]; }
crashed() { ! inside "$pid" && read -r owner <"$data/postmaster.pid" && [ "$owner" = "$pid" ]; }
survivors() {
  found=
  for each in /proc/[0-9]*; do
    each=\${each#/proc/}
    inside "$each" && read -r name <"/proc/$each/comm" || continue
    case "$name" in ${SERVER_PROGRAMS.join("|")}) found="$found $each" ;; esac
  done
  [ -n "$found" ] && { running || crashed; }
}
stop() {
  running && kill -QUIT "$pid"
  while running && [ "$quit_steps" -gt 0 ]; do
    sleep 0.1
    quit_steps=$((quit_steps - 1))
  done
  while survivors; do
    kill -STOP $found
    for each in $found; do kill -KILL "$each" "-$each"; done
    sleep 0.1
  done
}
echo ready
read -r word
[ "$word" = release ] && exit 0
while [ "$grace" -gt 0 ]; do
  taken && exit 0
  sleep 0.1
  grace=$((grace - 1))
done
taken || stop
`;

/** Which server a guard stops, and when. */
export interface GuardOptions {
  readonly postmaster: { readonly pid: number; readonly startTime: string };
  /** How long after the agent's death. */
  readonly graceMs: number;
}

/** A running guard process. */
export interface Guard {
  /** Terminates the guard, and leaves PostgreSQL running. */
  release(): Promise<void>;
}

/** Starts a guard that outlives this process (R8). Its token in the file takes over from any earlier guard. */
export async function spawnGuard(data: DataDir, { postmaster, graceMs }: GuardOptions): Promise<Guard> {
  const takeoverFile = join(data.runDir, GUARD_TAKEOVER_FILE);
  const { program, args } = inNewSession("/bin/sh", [
    "-c",
    GUARD_SCRIPT,
    "pgraft-guard",
    GUARD_TOKEN,
    takeoverFile,
    data.path,
    String(Math.ceil(graceMs / STEP_MS)),
    String(STOP_STEPS),
    String(postmaster.pid),
    postmaster.startTime,
  ]);
  const child = new Deno.Command(program, {
    args: [...args],
    cwd: "/",
    clearEnv: true,
    env: childEnvironment(),
    stdin: "piped",
    stdout: "piped",
    stderr: "null",
  }).spawn();
  child.unref();
  const reader = child.stdout.getReader();
  const ready = await settleWithin(READY_TIMEOUT_MS, reader.read());
  await reader.cancel();
  const writer = child.stdin.getWriter();
  try {
    if (!ready || ready.value.done) {
      throw new InstanceError(
        "command_failed",
        "The guard did not start, so nobody would stop PostgreSQL if this agent died: check that /bin/sh runs",
      );
    }
    // Write the token last, so that the earlier guard still acts if this agent dies first.
    await writeDurably(takeoverFile, `${GUARD_TOKEN}\n`);
  } catch (error) {
    // The caller gets no handle, so the guard must be released here.
    await feed(writer, "release\n");
    throw error;
  }
  return {
    release: async () => {
      await feed(writer, "release\n");
      await child.status;
    },
  };
}
