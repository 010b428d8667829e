/**
 * Tests how `pgraft serve`, started as root, switches to the node's OS user, and which files it trusts before that.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { chownToNodeUser, RUN_PGRAFT } from "../../kits/nodes/mod.ts";
import { tryTool } from "../../kits/programs.ts";
import { SERVE } from "../../wording/patterns/serve.ts";

const directoryInaccessibleMessage = (path: string): RegExp =>
  new RegExp(`cannot access directory ${path}: chown .* chmod 750`);
const grantReadAccessMessage = (user: string | undefined): RegExp => new RegExp(`grant the user ${user} read`);

const IS_ROOT = Deno.uid() === 0;
const LOW_PORT = 623;

interface Fixture {
  readonly root: string;
  readonly config: string;
  readonly secret: string;
}

/** Creates a configuration file and a secret that belong to root, in a directory that belongs to root. */
async function withFixture(run: (fixture: Fixture) => Promise<void>): Promise<void> {
  const root = await Deno.makeTempDir({ prefix: "pgraft-etc-" });
  try {
    await Deno.chmod(root, 0o755);
    const secret = join(root, "secret");
    const config = join(root, "pgraft.conf");
    await Deno.writeTextFile(secret, crypto.randomUUID(), { mode: 0o600 });
    await Deno.writeTextFile(
      config,
      `[node]
id = 1
data_dir = ${root}/node
[cluster]
members = 1@127.0.0.1:7400
secret_file = ${secret}
[raft]
listen = 127.0.0.1:7400
[postgresql]
os_user = ${nodeAccount()?.name}
`,
    );
    await run({ root, config, secret });
  } finally {
    await Deno.remove(root, { recursive: true });
  }
}

async function run(args: readonly string[]): Promise<{ code: number; output: string }> {
  const { code, stdout, stderr } = await tryTool(args);
  return { code, output: stdout + stderr };
}

/** Runs `pgraft serve --check` on the fixture's configuration. */
function serveCheck({ config }: Fixture, ...extraArgs: string[]): Promise<{ code: number; output: string }> {
  const serve = ["serve", "--check", "--config", config, ...extraArgs];
  return run([Deno.execPath(), ...RUN_PGRAFT, ...serve]);
}

Deno.test({
  name: "serve --check prints a command that makes the secret readable, and passes after it has run",
  ignore: !IS_ROOT,
  fn: () =>
    withFixture(async (fixture) => {
      const { root, secret } = fixture;
      const refused = await serveCheck(fixture);
      assertEquals(refused.code, 2, refused.output);

      const suggestion = /has no read permission: (chown root:\S+ \S+ && chmod 640 [^\s"]+)/;
      const [, command = ""] = suggestion.exec(refused.output) ?? [];
      assertEquals((await run(["sh", "-c", command])).code, 0, refused.output);

      const accepted = await serveCheck(fixture);
      assertEquals(accepted.code, 0, accepted.output);

      await Deno.chmod(secret, 0o644);
      assertMatch((await serveCheck(fixture)).output, /mode 644.*run chmod 640/);
      await Deno.chmod(secret, 0o640);

      await Deno.chmod(root, 0o700);
      const denied = await serveCheck(fixture);
      assertMatch(denied.output, directoryInaccessibleMessage(root));
      const entries = await Array.fromAsync(Deno.readDir(root));
      assertEquals(entries.map(({ name }) => name).sort(), ["pgraft.conf", "secret"]);
    }),
});

Deno.test({
  name: "root refuses to switch users based on a configuration that others can modify",
  ignore: !IS_ROOT,
  fn: () =>
    withFixture(async (fixture) => {
      const { root, config, secret } = fixture;
      await chownToNodeUser(secret);
      assertEquals((await serveCheck(fixture)).code, 0);

      await Deno.chmod(config, 0o666);
      const writable = await serveCheck(fixture);
      assertEquals(writable.code, 1, writable.output);
      assertMatch(writable.output, /other users can modify .*pgraft\.conf\. Run chown root/);
      await Deno.chmod(config, 0o644);

      // The owner of the directory could replace the file, so root switches to no other user than that owner.
      await chownToNodeUser(root);
      assertEquals((await serveCheck(fixture)).code, 0);
      const otherUser = await serveCheck(fixture, "--postgresql-os-user=daemon");
      assertEquals(otherUser.code, 1, otherUser.output);
      assertMatch(otherUser.output, /other users can modify \/.*\. Run chown root/);
    }),
});

Deno.test({
  name: "root changes the owner of the data directory only if root owns the configuration",
  ignore: !IS_ROOT,
  fn: () =>
    withFixture(async ({ root, config, secret }) => {
      await chownToNodeUser(secret);
      // As /usr/local/sbin often is: empty, and the first place where root's shell looks for programs.
      const victim = join(root, "node");
      await Deno.mkdir(victim, { mode: 0o755 });
      const ownerAfterStart = async (): Promise<number | null> => {
        // The certificates do not exist, so the node exits right after it has switched users.
        const serve = ["serve", "--config", config, "--raft-tls-cert=/none"];
        const extraArgs = ["--raft-tls-key=/none", "--raft-tls-ca=/none"];
        const { code, output } = await run([Deno.execPath(), ...RUN_PGRAFT, ...serve, ...extraArgs]);
        assertEquals(code !== 0, true, output);
        return (await Deno.stat(victim)).uid;
      };

      await chownToNodeUser(config);
      assertEquals(await ownerAfterStart(), 0);

      await Deno.chown(config, 0, 0);
      assertEquals(await ownerAfterStart(), nodeAccount()?.uid);
    }),
});

Deno.test({
  name: "a node runs neither as root nor as an unknown user",
  ignore: !IS_ROOT,
  fn: () =>
    withFixture(async (fixture) => {
      const unknownUser = await serveCheck(fixture, "--postgresql-os-user=no-such-user");
      assertEquals(unknownUser.code, 1);
      assertMatch(unknownUser.output, /OS user no-such-user does not exist.*useradd/);

      const root = await serveCheck(fixture, "--postgresql-os-user=root");
      assertEquals(root.code, 1);
      assertMatch(root.output, SERVE.rootRefused);
    }),
});

Deno.test({
  name: "an ordinary user cannot run a node as another user",
  ignore: !IS_ROOT,
  fn: () =>
    withFixture(async (fixture) => {
      const { uid } = nodeAccount() ?? { uid: 0 };
      const asNodeUser = ["unshare", "--user", `--map-user=${uid}`];
      const args = [...asNodeUser, Deno.execPath(), ...RUN_PGRAFT, "serve", "--check", "--config", fixture.config];

      const sameUser = await run(args);
      assertEquals(sameUser.code, 0, sameUser.output);

      const other = await run([...args, "--postgresql-os-user=daemon"]);
      assertEquals(other.code, 2);
      assertMatch(other.output, /os_user is daemon, but pgraft is running as \w+\. Start pgraft as daemon or root/);

      // Only root can bind a privileged port, if this kernel has any.
      const firstUnprivilegedPort = await Deno.readTextFile("/proc/sys/net/ipv4/ip_unprivileged_port_start");
      if (Number(firstUnprivilegedPort) <= LOW_PORT) return;
      const lowPortFlag = `--api-listen=127.0.0.1:${LOW_PORT}`;
      const denied = await run([...args, lowPortFlag]);
      assertMatch(denied.output, /api\.listen uses a privileged port.*CAP_NET_BIND_SERVICE/);

      await chownToNodeUser(fixture.secret);
      assertEquals((await serveCheck(fixture, lowPortFlag)).code, 0);
    }),
});

Deno.test({
  name: "root does not read a configuration through a symlink that the node's user could have created",
  ignore: !IS_ROOT,
  fn: () =>
    withFixture(async (fixture) => {
      const userDirectory = join(fixture.root, "theirs");
      const config = join(userDirectory, "pgraft.conf");
      await Deno.writeTextFile(fixture.secret, "hunter2=");
      await Deno.mkdir(userDirectory);
      await Deno.symlink(fixture.secret, config);
      await chownToNodeUser(userDirectory);

      const { output } = await serveCheck({ ...fixture, config });
      assertEquals(output.includes("hunter2"), false, output);
      assertMatch(output, /links in it are not followed as root/);
    }),
});

Deno.test({
  name: "archive list, run as root, reads the repository only as the node's user",
  ignore: !IS_ROOT,
  fn: () =>
    withFixture(async ({ root, config }) => {
      const target = join(root, "target");
      await Deno.mkdir(target, { mode: 0o700 });
      await Deno.writeTextFile(config, `[backup]\nrepository = ${target}\n`, { append: true });
      const list = (): ReturnType<typeof run> =>
        run([Deno.execPath(), ...RUN_PGRAFT, "archive", "list", "--unverified", "--config", config]);

      // The node's directory is missing, and only root may read the target.
      assertMatch((await list()).output, grantReadAccessMessage(nodeAccount()?.name));

      await Deno.writeTextFile(config, "[raft]\nelection_timeout = soon\n", { append: true });
      assertMatch((await list()).output, /Could not switch from root to the node's OS user.*election_timeout/s);
    }),
});
