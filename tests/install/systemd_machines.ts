import {
  createEngineObject,
  type DebianRelease,
  ensureBaseImage,
  podman,
  startContainer,
  type TestContainer,
  uniqueEngineName,
} from "../kits/containers/mod.ts";
import { until } from "../kits/nodes/mod.ts";

/** Covers the installation of systemd on a busy machine. */
const BOOT_TIMEOUT_MS = 300_000;

const RETRY_TIMEOUT_MS = 120_000;
/** Each poll starts Podman, which takes CPU time from the machines. */
const POLL_MS = 1000;

const FIRST_BOOT = `
echo 'APT::Install-Recommends false;' >/etc/apt/apt.conf.d/90small
apt-get update
apt-get install -y systemd sudo
exec /lib/systemd/systemd`;

/** systemd needs these capabilities to set up a unit's sandbox and priority. */
const SYSTEMD_FLAGS = ["--systemd=always", "--cap-add=SYS_ADMIN,SYS_NICE"];

/** Runs commands as root, in the folder of the packages. */
export function runOnMachine(machine: TestContainer, script: string): Promise<string> {
  return machine.exec("sh", "-ec", `cd /packages\n${script}`);
}

/** Repeats commands until they succeed. */
export function retryOnMachine(machine: TestContainer, script: string): Promise<string> {
  return until(() => runOnMachine(machine, script), {
    what: script,
    timeoutMs: RETRY_TIMEOUT_MS,
    longestPauseMs: POLL_MS,
  });
}

async function untilBooted(machine: TestContainer): Promise<void> {
  await until(() => machine.exec("systemctl", "is-active", "multi-user.target"), {
    what: "systemd has booted",
    timeoutMs: BOOT_TIMEOUT_MS,
    longestPauseMs: POLL_MS,
  });
}

/** Boots a copy of a prepared machine on a network. */
export type BootMachine = (network: string, hostname: string) => Promise<TestContainer>;

/**
 * Prepares a Debian machine with systemd. Booting copies of it saves time.
 *
 * @param cleanup Owns the containers and their image.
 * @param packages A folder that the machines see as /packages.
 * @param install Prepares the machine that is copied. Only that one reaches Debian's packages.
 */
export async function prepareMachine(
  cleanup: AsyncDisposableStack,
  packages: string,
  install: (machine: TestContainer) => Promise<void>,
  release?: DebianRelease,
): Promise<BootMachine> {
  const flags = [...SYSTEMD_FLAGS, `--volume=${packages}:/packages:ro`];
  const image = `localhost/${uniqueEngineName()}`;
  const base = await ensureBaseImage(release);
  await using original = await startContainer(...flags, "--network=host", base, "sh", "-ec", FIRST_BOOT);
  await untilBooted(original);
  await install(original);
  await podman("commit", original.name, image);
  cleanup.defer(async () => void await podman("rmi", image));
  return async (network, hostname) => {
    const machine = cleanup.use(
      await startContainer(...flags, `--network=${network}`, `--hostname=${hostname}`, image, "/lib/systemd/systemd"),
    );
    await untilBooted(machine);
    return machine;
  };
}

/** Boots three copies of a machine on one network. */
export async function bootThreeMachines(
  ...preparation: Parameters<typeof prepareMachine>
): Promise<[TestContainer, TestContainer, TestContainer]> {
  const [cleanup] = preparation;
  const boot = await prepareMachine(...preparation);
  const { name } = cleanup.use(await createEngineObject("network"));
  return [await boot(name, "node1"), await boot(name, "node2"), await boot(name, "node3")];
}
