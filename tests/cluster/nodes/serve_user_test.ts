/**
 * Tests how `pgraft serve`, started as root, switches to the node's OS user, and which files it trusts before that.
 * `serve --check` does the same and validates the configuration, but starts no node. All tests need root.
 *
 * Each test gets a fresh `config` and the cluster `secret` that it names. Both belong to root, and the secret has mode
 * 600. The configuration's `os_user` is the node's user, who therefore cannot read the secret at first.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { join } from "node:path";
import { listNames, present } from "../../../base/mod.ts";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { withTempDirectory } from "../../kits/base/directory.ts";
import { chownToNodeUser, RUN_PGRAFT } from "../../kits/nodes/mod.ts";
import { runTool, tryTool } from "../../kits/programs.ts";
import { SERVE } from "../../wording/patterns/serve.ts";

const ROOT_UID = 0;
const NEEDS_ROOT = { ignore: Deno.uid() !== ROOT_UID };
const NODE_USER = nodeAccount();
const PGRAFT = [Deno.execPath(), ...RUN_PGRAFT];

const EXIT_FAILURE = 1;
const EXIT_INVALID_CONFIGURATION = 2;

/** Any port below 1024. */
const PRIVILEGED_PORT = 623;
const LISTEN_ON_PRIVILEGED_PORT = `--api-listen=127.0.0.1:${PRIVILEGED_PORT}`;
/** A kernel can be set to let everybody bind low ports, as is usual in containers. */
const NEEDS_PRIVILEGED_PORT = {
  ignore: NEEDS_ROOT.ignore ||
    Number(await Deno.readTextFile("/proc/sys/net/ipv4/ip_unprivileged_port_start")) <= PRIVILEGED_PORT,
};

/** The paths of a node's files. All belong to root at first. */
interface Fixture {
  /** Holds the others, and has mode 755. */
  readonly directory: string;
  readonly config: string;
  /** Has mode 600, so the node's user cannot read it. */
  readonly secret: string;
  /** Does not exist. */
  readonly dataDirectory: string;
}

interface Result {
  readonly code: number;
  readonly output: string;
}

/** Defines a test that gets a fresh fixture, and is skipped unless this process is root. */
function testAsRoot(name: string, run: (fixture: Fixture) => Promise<void>, options = NEEDS_ROOT): void {
  Deno.test(name, options, () => withFixture(run));
}

testAsRoot("serve --check suggests a command that makes an unreadable secret readable", async ({ config }) => {
  const rejected = await checkAsRoot(config);
  assertExitCode(rejected, EXIT_INVALID_CONFIGURATION);
  const suggestion = /has no read permission: (chown root:\S+ \S+ && chmod 640 [^\s"]+)/.exec(rejected.output);

  await runTool(["sh", "-c", present(suggestion?.[1], `a command in ${rejected.output}`)]);

  assertExitCode(await checkAsRoot(config), 0);
});

testAsRoot("serve --check reports a world-readable secret", async ({ config, secret }) => {
  await shareWithNodeGroup(secret);
  await Deno.chmod(secret, 0o644);

  const { output } = await checkAsRoot(config);

  assertMatch(output, /mode 644.*run chmod 640/);
});

testAsRoot(
  "serve --check reports a directory that the node's user cannot enter",
  async ({ directory, config, secret }) => {
    await shareWithNodeGroup(secret);
    await Deno.chmod(directory, 0o700);

    const { output } = await checkAsRoot(config);

    assertMatch(output, new RegExp(`cannot access directory ${directory}: chown .* chmod 750`));
  },
);

testAsRoot("serve --check creates no file, whether it fails or passes", async ({ directory, config, secret }) => {
  assertExitCode(await checkAsRoot(config), EXIT_INVALID_CONFIGURATION);
  await shareWithNodeGroup(secret);
  assertExitCode(await checkAsRoot(config), 0);
  await Deno.chmod(directory, 0o700);
  assertNotEquals((await checkAsRoot(config)).code, 0);

  assertEquals((await listNames(directory)).toSorted(), ["pgraft.conf", "secret"]);
});

testAsRoot("root accepts a secret that belongs to the node's user", async ({ config, secret }) => {
  await chownToNodeUser(secret);

  assertExitCode(await checkAsRoot(config), 0);
});

testAsRoot("root refuses a world-writable configuration", async ({ config, secret }) => {
  await chownToNodeUser(secret);
  await Deno.chmod(config, 0o666);

  const result = await checkAsRoot(config);

  assertExitCode(result, EXIT_FAILURE);
  assertMatch(result.output, /other users can modify .*pgraft\.conf\. Run chown root/);
});

testAsRoot("root switches to the user who owns the configuration's directory", async ({ directory, config }) => {
  await chownToNodeUser(directory);

  assertExitCode(await checkAsRoot(config), 0);
});

testAsRoot(
  "root switches to no other user than the one who could replace the configuration",
  async ({ directory, config }) => {
    await chownToNodeUser(directory);

    const result = await checkAsRoot(config, "--postgresql-os-user=daemon");

    assertExitCode(result, EXIT_FAILURE);
    assertMatch(result.output, /other users can modify \/.*\. Run chown root/);
  },
);

testAsRoot(
  "root gives the data directory to the node's user if root owns the configuration",
  async ({ config, secret, dataDirectory }) => {
    await chownToNodeUser(secret);
    await Deno.mkdir(dataDirectory, { mode: 0o755 });

    await serveUntilUserSwitch(config);

    assertEquals((await Deno.stat(dataDirectory)).uid, NODE_USER?.uid);
  },
);

// That user could otherwise take over any empty directory, such as /usr/local/sbin, where root looks for programs.
testAsRoot(
  "root keeps the data directory if the node's user owns the configuration",
  async ({ config, secret, dataDirectory }) => {
    await chownToNodeUser(secret);
    await chownToNodeUser(config);
    await Deno.mkdir(dataDirectory, { mode: 0o755 });

    await serveUntilUserSwitch(config);

    assertEquals((await Deno.stat(dataDirectory)).uid, ROOT_UID);
  },
);

testAsRoot("a node does not run as a user that does not exist", async ({ config }) => {
  const result = await checkAsRoot(config, "--postgresql-os-user=no-such-user");

  assertExitCode(result, EXIT_FAILURE);
  assertMatch(result.output, /OS user no-such-user does not exist.*useradd/);
});

testAsRoot("a node does not run as root", async ({ config }) => {
  const result = await checkAsRoot(config, "--postgresql-os-user=root");

  assertExitCode(result, EXIT_FAILURE);
  assertMatch(result.output, SERVE.rootRefused);
});

testAsRoot("an ordinary user can run a node as itself", async ({ config }) => {
  assertExitCode(await checkAsNodeUser(config), 0);
});

testAsRoot("an ordinary user cannot run a node as another user", async ({ config }) => {
  const result = await checkAsNodeUser(config, "--postgresql-os-user=daemon");

  assertExitCode(result, EXIT_INVALID_CONFIGURATION);
  assertMatch(result.output, /os_user is daemon, but pgraft is running as \w+\. Start pgraft as daemon or root/);
});

testAsRoot("an ordinary user cannot run a node on a privileged port", async ({ config }) => {
  const { output } = await checkAsNodeUser(config, LISTEN_ON_PRIVILEGED_PORT);

  assertMatch(output, /api\.listen uses a privileged port.*CAP_NET_BIND_SERVICE/);
}, NEEDS_PRIVILEGED_PORT);

testAsRoot("root can run a node on a privileged port", async ({ config, secret }) => {
  await chownToNodeUser(secret);

  assertExitCode(await checkAsRoot(config, LISTEN_ON_PRIVILEGED_PORT), 0);
}, NEEDS_PRIVILEGED_PORT);

testAsRoot(
  "root does not read a configuration through a symlink in a directory of the node's user",
  async ({ directory, secret }) => {
    // Read as a configuration, this is an unknown setting, whose name an error message would quote.
    await Deno.writeTextFile(secret, "hunter2=");
    const userDirectory = join(directory, "theirs");
    const link = join(userDirectory, "pgraft.conf");
    await Deno.mkdir(userDirectory);
    await Deno.symlink(secret, link);
    await chownToNodeUser(userDirectory);

    const { output } = await checkAsRoot(link);

    assertMatch(output, /links in it are not followed as root/);
    assert(!output.includes("hunter2"), output);
  },
);

/** Configures a backup repository that only root may read. */
async function addRootOnlyRepository({ directory, config }: Fixture): Promise<void> {
  const repository = join(directory, "target");
  await Deno.mkdir(repository, { mode: 0o700 });
  await Deno.writeTextFile(config, `[backup]\nrepository = ${repository}\n`, { append: true });
}

testAsRoot("archive list, run as root, reads the repository as the node's user", async (fixture) => {
  await addRootOnlyRepository(fixture);

  const { output } = await run(...PGRAFT, "archive", "list", "--unverified", "--config", fixture.config);

  assertMatch(output, new RegExp(`grant the user ${NODE_USER?.name} read`));
});

testAsRoot("archive list does not stay root if the configuration is invalid", async (fixture) => {
  await addRootOnlyRepository(fixture);
  await Deno.writeTextFile(fixture.config, "[raft]\nelection_timeout = soon\n", { append: true });

  const { output } = await run(...PGRAFT, "archive", "list", "--unverified", "--config", fixture.config);

  assertMatch(output, /Could not switch from root to the node's OS user.*election_timeout/s);
});

function withFixture(run: (fixture: Fixture) => Promise<void>): Promise<void> {
  return withTempDirectory(async (directory) => {
    const config = join(directory, "pgraft.conf");
    const secret = join(directory, "secret");
    const dataDirectory = join(directory, "node");
    await Deno.chmod(directory, 0o755);
    await Deno.writeTextFile(secret, crypto.randomUUID(), { mode: 0o600 });
    await Deno.writeTextFile(
      config,
      `[node]
id = 1
data_dir = ${dataDirectory}
[cluster]
members = 1@127.0.0.1:7400
secret_file = ${secret}
[raft]
listen = 127.0.0.1:7400
[postgresql]
os_user = ${NODE_USER?.name}
`,
    );
    await run({ directory, config, secret, dataDirectory });
  });
}

async function run(...commandLine: string[]): Promise<Result> {
  const { code, stdout, stderr } = await tryTool(commandLine);
  return { code, output: stdout + stderr };
}

function checkAsRoot(config: string, ...flags: string[]): Promise<Result> {
  return run(...PGRAFT, "serve", "--check", "--config", config, ...flags);
}

/** Runs the check in a user namespace, where this process and root's files appear to be the node's user's. */
function checkAsNodeUser(config: string, ...flags: string[]): Promise<Result> {
  const asNodeUser = ["unshare", "--user", `--map-user=${NODE_USER?.uid}`];
  return run(...asNodeUser, ...PGRAFT, "serve", "--check", "--config", config, ...flags);
}

/** Runs `serve` with certificates that do not exist, so that it exits right after it has switched users. */
async function serveUntilUserSwitch(config: string): Promise<void> {
  const missingCertificates = ["--raft-tls-cert=/none", "--raft-tls-key=/none", "--raft-tls-ca=/none"];
  const { code, output } = await run(...PGRAFT, "serve", "--config", config, ...missingCertificates);
  assertNotEquals(code, 0, output);
}

/** Lets the node's user read a file of root's through its group. */
async function shareWithNodeGroup(path: string): Promise<void> {
  await Deno.chown(path, ROOT_UID, present(NODE_USER, "the node's user").gid);
  await Deno.chmod(path, 0o640);
}

function assertExitCode({ code, output }: Result, expected: number): void {
  assertEquals(code, expected, output);
}
