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

async function untilBooted(machine: TestContainer): Promise<void> {
  await until(() => machine.exec("systemctl", "is-active", "multi-user.target"), {
    what: "systemd has booted",
    timeoutMs: BOOT_TIMEOUT_MS,
  });
}

/**
 * Boots three Debian machines with systemd on one network. They are copies of one machine, to save time.
 *
 * @param cleanup Owns the containers, their image and their network.
 * @param packages A folder that the machines see as /packages.
 * @param install Prepares the machine that is copied. Only that one reaches Debian's packages.
 */
export async function bootThreeMachines(
  cleanup: AsyncDisposableStack,
  packages: string,
  install: (machine: TestContainer) => Promise<void>,
  release?: DebianRelease,
): Promise<[TestContainer, TestContainer, TestContainer]> {
  const flags = [...SYSTEMD_FLAGS, `--volume=${packages}:/packages:ro`];
  const image = `localhost/${uniqueEngineName()}`;
  await using original = await startContainer(...flags, "--network=host", await ensureBaseImage(release), ...[
    "sh",
    "-ec",
    FIRST_BOOT,
  ]);
  await untilBooted(original);
  await install(original);
  await podman("commit", original.name, image);
  cleanup.defer(async () => void await podman("rmi", image));
  const network = cleanup.use(await createEngineObject("network"));
  const boot = async (): Promise<TestContainer> => {
    const machine = cleanup.use(
      await startContainer(...flags, `--network=${network.name}`, image, "/lib/systemd/systemd"),
    );
    await untilBooted(machine);
    return machine;
  };
  return [await boot(), await boot(), await boot()];
}
