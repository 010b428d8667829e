import { join } from "node:path";
import { withNormalPriority, withTimeout } from "../../base/mod.ts";
import { InstanceError, writeDurably } from "./errors.ts";
import type { InstanceContext } from "./instance_context.ts";
import { childEnvironment } from "./processes.ts";
import type { Guard, GuardOptions } from "./types.ts";

const READY_TIMEOUT_MS = 5_000;
const STEP_MS = 100;
/** How long PostgreSQL may take to stop by itself before it is killed. */
const STOP_STEPS = 20;

/** In how many periods in a row a guard that expects heartbeats must get none before it acts. */
const MISSED_PERIODS = 5;

/**
 * Blocks on stdin, which closes when the agent dies. Unless another guard writes its token within the grace period,
 * it stops all processes in the data directory (R23). With a period, it also does so when no line arrives (R30).
 */
const GUARD_SCRIPT = `
token=$1 file=$2 data=$3 grace=$4 patience=$5 period=$6
taken() { read -r now <"$file" && [ "$now" != "$token" ]; }
inside() {
  ls -ld /proc/[0-9]*/cwd 2>/dev/null | while read -r line; do
    case "$line" in *" -> $data")
      line="\${line%" -> $data"}"
      line="\${line%/cwd}"
      echo "\${line##*/}" ;;
    esac
  done
}
stop() {
  read -r pid <"$data/postmaster.pid"
  for each in $(inside); do [ "$each" = "$pid" ] && kill -QUIT "$pid"; done
  steps=$patience
  while [ -n "$(inside)" ] && [ "$steps" -gt 0 ]; do
    sleep 0.1
    steps=$((steps - 1))
  done
  while each=$(inside) && [ -n "$each" ]; do
    kill -KILL $each
    sleep 0.1
  done
}
watcher=
if [ -n "$period" ]; then
  (
    trap 'missed=0' USR1
    missed=0
    echo ready
    exec >&-
    while kill -0 $$; do
      sleep "$period"
      missed=$((missed + 1))
      [ "$missed" -eq ${MISSED_PERIODS + 1} ] && stop
    done
  ) &
  watcher=$!
else
  echo ready
fi
while read -r word && [ "$word" = beat ]; do kill -USR1 $watcher; done
[ -n "$watcher" ] && kill $watcher
[ "$word" = release ] && exit 0
while [ "$grace" -gt 0 ]; do
  taken && exit 0
  sleep 0.1
  grace=$((grace - 1))
done
taken || stop
`;

async function untilReady(
  context: InstanceContext,
  child: Deno.ChildProcess,
): Promise<void> {
  const reader = child.stdout.getReader();
  const limits = { clock: context.clock, timeoutMs: READY_TIMEOUT_MS };
  const first = (await withTimeout(reader.read(), limits))?.value ?? null;
  await reader.cancel();
  if (first !== null && first.done === false) return;
  throw new InstanceError(
    "command_failed",
    "The guard did not start, so nobody would stop PostgreSQL if this agent died: check that /bin/sh runs",
  );
}

/** R8: starts a guard that outlives this process. Its token in the file takes over from any earlier guard. */
export async function startGuard(
  context: InstanceContext,
  options: GuardOptions,
): Promise<Guard> {
  const token = crypto.randomUUID();
  const takeover = join(context.runDir, "guard.takeover");
  const steps = String(Math.ceil(options.graceMs / STEP_MS));
  const { program, args } = withNormalPriority("/bin/sh", [
    "-c",
    GUARD_SCRIPT,
    "pgraft-guard",
    token,
    takeover,
    context.dataDir,
    steps,
    String(STOP_STEPS),
    options.heartbeatMs ? String(options.heartbeatMs / 1000) : "",
  ]);
  const child = new Deno.Command(program, {
    args: [...args],
    cwd: "/",
    clearEnv: true,
    env: childEnvironment(),
    stdin: "piped",
    stdout: "piped",
    stderr: "null",
    // A separate session, so that signals to the agent's process group miss the guard.
    detached: true,
  }).spawn();
  child.unref();
  await untilReady(context, child);
  // Write the token last, so that the earlier guard still acts if this agent dies first.
  await writeDurably(takeover, `${token}\n`);
  const writer = child.stdin.getWriter();
  return {
    beat: () =>
      void writer.write(new TextEncoder().encode("beat\n")).catch(() => {}),
    release: async () => {
      try {
        await writer.write(new TextEncoder().encode("release\n"));
        await writer.close();
      } catch {
        // It has ended by itself.
      }
      await child.status;
    },
  };
}
