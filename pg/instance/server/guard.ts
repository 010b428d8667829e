/**
 * The guard: a shell process that stops PostgreSQL if the agent dies. Without it, a primary whose agent is dead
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
/** Identifies this agent process. All of its guards share the token. */
const GUARD_TOKEN = crypto.randomUUID();

/**
 * The guard prints "ready" and blocks on stdin. The line "release" makes it exit. End of file means that the agent has
 * died: unless another agent takes over within the grace period, the guard stops the server that it was started for.
 *
 * - `taken`: another agent has written its token.
 * - `inside PID`: the working directory of the process is the data directory.
 * - `running`: the guarded postmaster is alive. Its start time, field 22 of /proc/PID/stat, detects a reused PID.
 * - `crashed`: it has exited, but postmaster.pid still names it, so no later server has started.
 * - `survivors`: lists the server's processes in `$found`. It checks `running` or `crashed` only after listing them, so
 * that it never succeeds with the processes of a later server.
 * - `stop`: requests an immediate shutdown, and then kills the survivors with their process groups. All are suspended
 * first, so that none can react to the death of another.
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

/** Runs the script in its own session, so that signals to the agent's process group do not reach it. */
function spawnScript(data: DataDir, takeoverFile: string, { postmaster, graceMs }: GuardOptions): Deno.ChildProcess {
  // The arguments after "pgraft-guard", which is $0, must match the script's first line.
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
  return child;
}

/** Starts a guard that outlives this process, and disarms the guard of any earlier agent. */
export async function spawnGuard(data: DataDir, options: GuardOptions): Promise<Guard> {
  const takeoverFile = join(data.runDir, GUARD_TAKEOVER_FILE);
  const child = spawnScript(data, takeoverFile, options);

  const reader = child.stdout.getReader();
  const firstOutput = await settleWithin(READY_TIMEOUT_MS, reader.read());
  const isReady = firstOutput !== null && !firstOutput.value.done;
  await reader.cancel();
  const writer = child.stdin.getWriter();
  try {
    if (!isReady) {
      throw new InstanceError(
        "command_failed",
        "Could not start the guard process, which stops PostgreSQL if pgraft crashes. Check that /bin/sh works",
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
