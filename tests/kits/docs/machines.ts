import { dirname } from "node:path";
import { NetworkNamespace } from "../base/network.ts";
import { saveDocOutput } from "../doc_output.ts";
import { type ManagedProcess, PGRAFT_IN_SHELL, startProcess, until } from "../nodes/mod.ts";

/**
 * A machine on which documented commands run unchanged. It has its own network, processes, `/etc`, `/var/lib`, `/run`
 * and PostgreSQL share directory. Disposal ends its processes and discards these files.
 */
export interface DocMachine extends AsyncDisposable {
  /** Runs a script in bash as root, and returns its output. Throws at the first command that fails. */
  run(script: string): Promise<string>;
  /** Repeats a script until it succeeds, and returns its output. */
  retry(script: string): Promise<string>;
}

/** Machines on one private network. */
export interface DocNetwork {
  /** Starts a machine with an IPv4 address on `eth0`. */
  add(address: string): Promise<DocMachine>;
}

/** What {@linkcode withMachines} needs, for the titles of tests. */
export const MACHINES_NEED = "needs root, iproute2 and nftables";

const SCRIPT_TIMEOUT_S = 240;
const RETRY = { timeoutMs: 180_000, longestPauseMs: 500 };

/** Stands in for systemd: it only starts and stops the node. */
const SYSTEMCTL = `#!/bin/sh
end() {
  flock -n /run/service true || kill -$1 $(grep -ls "^PPid:.$(cat /run/service)$" /proc/[0-9]*/status | cut -d/ -f3)
  flock /run/service true
}
case "$*" in
  "enable --now pgraft" | "start pgraft")
    setsid flock -o /run/service pgraft serve --config /etc/pgraft/pgraft.conf >> /run/pgraft.log 2>&1 &
    echo $! > /run/service ;;
  "disable --now pgraft" | "stop pgraft") end QUIT ;;
  "restart pgraft") end TERM; exec "$0" start pgraft ;;
  *) exit 1 ;;
esac`;

const BOOT = `
hostname localhost
mount -t tmpfs -o mode=755 none /run
mount -t tmpfs -o mode=755 none /var/lib
mount -t tmpfs none /dev/shm
for top in /etc /usr/share/postgresql; do
  mkdir -p /run/upper$top /run/work$top
  mount -t overlay -o lowerdir=$top,upperdir=/run/upper$top,workdir=/run/work$top none $top
done
mkdir -p /etc/pgraft /run/bin /run/home
mount -t tmpfs -o mode=755 none /etc/pgraft
mkdir -m 1777 /run/tmp
echo "$1" > /run/bin/systemctl
echo "$2" > /run/bin/pgraft
printf '#!/bin/sh\\ntest "$1" != -u || { shift 2; set -- runuser -u postgres -- "$@"; }\\nexec "$@"\\n' > /run/bin/sudo
chmod +x /run/bin/*
echo booted
sleep infinity & wait`;

async function boot(stack: AsyncDisposableStack, name: string): Promise<ManagedProcess> {
  const init = stack.use(startProcess({
    name,
    command: "unshare",
    args: [
      ...["--net", "--ipc", "--uts", "--pid", "--mount-proc", "--kill-child"],
      ...["bash", "-ec", BOOT, "init", SYSTEMCTL],
      `#!/bin/sh\nexec ${PGRAFT_IN_SHELL} "$@"`,
    ],
  }));
  await until(() => init.output().includes("booted") || null, {
    what: `${name} has booted`,
    abortIf: () => init.status() && new Error(init.output()),
  });
  return init;
}

async function enter(name: string, args: readonly string[]): Promise<string> {
  const PATH = `/run/bin:${dirname(Deno.execPath())}:${Deno.env.get("PATH")}`;
  // At a raised priority, the nodes would starve the scripts on a busy machine.
  const env = { PATH, PGRAFT_NODE_NICE: "0", PGUSER: "postgres", PGCONNECT_TIMEOUT: "30" };
  await using process = startProcess({ name, command: "nsenter", args, env });
  const { code, success } = await process.ended;
  await saveDocOutput(args, code, process.output());
  if (success) return process.output().trim();
  throw new Error(`Failed on ${name}:\n${args.at(-1)}\n${process.output()}`);
}

function machineOf(init: ManagedProcess): DocMachine {
  // The output goes through a file: a background process would keep a pipe open.
  const capture = `cd /run/home; out=$(mktemp -p /run/tmp)
    timeout ${SCRIPT_TIMEOUT_S} bash -ec "$0" > $out 2>&1; code=$?; cat $out; exit $code`;
  const run = (script: string): Promise<string> =>
    enter(init.name, [
      ...[`--target=${init.pid}`, "--net", "--ipc", "--uts", "--mount"],
      `--pid=/proc/${init.pid}/ns/pid_for_children`,
      ...["sh", "-c", capture, script],
    ]);
  return {
    run,
    retry: (script) => until(() => run(script), { what: "a script succeeds", ...RETRY }),
    [Symbol.asyncDispose]: init[Symbol.asyncDispose],
  };
}

/** Runs a function with a new network. On failure, the error includes the nodes' logs. */
export async function withMachines(run: (network: DocNetwork) => Promise<void>): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const hub = await NetworkNamespace.create(stack);
  await hub.createBridge(null);
  const machines: DocMachine[] = [];
  const add = async (address: string): Promise<DocMachine> => {
    const init = await boot(stack, address);
    await hub.attach(new NetworkNamespace(init.pid), address);
    const machine = machineOf(init);
    machines.push(machine);
    return machine;
  };
  try {
    await run({ add });
  } catch (cause) {
    const logs = await Promise.all(
      machines.map((one) => one.run("tail -n 40 /run/pgraft.log").catch(() => "(no log)")),
    );
    throw new Error(`It failed; the nodes wrote\n${logs.join("\n\n")}`, { cause });
  }
}
