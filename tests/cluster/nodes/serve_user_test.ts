import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { giveToNodes, RUN_PGRAFT } from "../../kits/nodes/mod.ts";
import { tryTool } from "../../kits/programs.ts";
import { SERVE } from "../../wording/patterns/serve.ts";

const directoryInaccessibleMessage = (path: string): RegExp =>
  new RegExp(`cannot access directory ${path}: chown .* chmod 750`);
const grantReadAccessMessage = (user: string | undefined): RegExp => new RegExp(`grant the user ${user} read`);

const IS_ROOT = Deno.uid() === 0;
const LOW_PORT = 623;

interface Place {
  readonly root: string;
  readonly config: string;
  readonly secret: string;
}

/** A configuration and its secret as root makes them, in a directory of root's. */
async function inPlace(run: (place: Place) => Promise<void>): Promise<void> {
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

async function run(words: readonly string[]): Promise<{ code: number; said: string }> {
  const { code, stdout, stderr } = await tryTool(words);
  return { code, said: stdout + stderr };
}

function check({ config }: Place, ...more: string[]): Promise<{ code: number; said: string }> {
  const serve = ["serve", "--check", "--config", config, ...more];
  return run([Deno.execPath(), ...RUN_PGRAFT, ...serve]);
}

Deno.test({
  name: "serve --check says how to let the node's user read a secret, and passes once that is done",
  ignore: !IS_ROOT,
  fn: () =>
    inPlace(async (place) => {
      const { root, secret } = place;
      const refused = await check(place);
      assertEquals(refused.code, 2, refused.said);
      const [, command = ""] = /has no read permission: (chown root:\S+ \S+ && chmod 640 [^\s"]+)/.exec(refused.said) ??
        [];
      assertEquals((await run(["sh", "-c", command])).code, 0, refused.said);
      const taken = await check(place);
      assertEquals(taken.code, 0, taken.said);

      await Deno.chmod(secret, 0o644);
      assertMatch((await check(place)).said, /mode 644.*run chmod 640/);
      await Deno.chmod(secret, 0o640);

      await Deno.chmod(root, 0o700);
      const closed = await check(place);
      assertMatch(closed.said, directoryInaccessibleMessage(root));
      const left = await Array.fromAsync(Deno.readDir(root));
      assertEquals(left.map(({ name }) => name).sort(), ["pgraft.conf", "secret"]);
    }),
});

Deno.test({
  name: "root refuses to switch users by a configuration that others can change",
  ignore: !IS_ROOT,
  fn: () =>
    inPlace(async (place) => {
      const { root, config, secret } = place;
      await giveToNodes(secret);
      assertEquals((await check(place)).code, 0);

      await Deno.chmod(config, 0o666);
      const open = await check(place);
      assertEquals(open.code, 1, open.said);
      assertMatch(open.said, /other users can modify .*pgraft\.conf\. Run chown root/);
      await Deno.chmod(config, 0o644);

      // Whose directory it is puts another file there.
      await giveToNodes(root);
      assertEquals((await check(place)).code, 0);
      const named = await check(place, "--postgresql-os-user=daemon");
      assertEquals(named.code, 1, named.said);
      assertMatch(named.said, /other users can modify \/.*\. Run chown root/);
    }),
});

Deno.test({
  name: "root gives a directory to the node's user only by a configuration that root controls",
  ignore: !IS_ROOT,
  fn: () =>
    inPlace(async ({ root, config, secret }) => {
      await giveToNodes(secret);
      // As /usr/local/sbin often is: empty, and the first place where root's shell looks for programs.
      const victim = join(root, "node");
      await Deno.mkdir(victim, { mode: 0o755 });
      const ownerAfterStart = async (): Promise<number | null> => {
        // It ends by itself once it has become that user: there are no such certificates.
        const serve = ["serve", "--config", config, "--raft-tls-cert=/none"];
        const more = ["--raft-tls-key=/none", "--raft-tls-ca=/none"];
        const { code, said } = await run([...[Deno.execPath(), ...RUN_PGRAFT], ...[...serve, ...more]]);
        assertEquals(code !== 0, true, said);
        return (await Deno.stat(victim)).uid;
      };
      await giveToNodes(config);
      assertEquals(await ownerAfterStart(), 0);
      await Deno.chown(config, 0, 0);
      assertEquals(await ownerAfterStart(), nodeAccount()?.uid);
    }),
});

Deno.test({
  name: "root runs no node as root, nor as an unknown user",
  ignore: !IS_ROOT,
  fn: () =>
    inPlace(async (place) => {
      const none = await check(place, "--postgresql-os-user=no-such-user");
      assertEquals(none.code, 1);
      assertMatch(none.said, /OS user no-such-user does not exist.*useradd/);
      const root = await check(place, "--postgresql-os-user=root");
      assertEquals(root.code, 1);
      assertMatch(root.said, SERVE.rootRefused);
    }),
});

Deno.test({
  name: "an ordinary user cannot run a node as another user",
  ignore: !IS_ROOT,
  fn: () =>
    inPlace(async (place) => {
      const { uid } = nodeAccount() ?? { uid: 0 };
      const as = ["unshare", "--user", `--map-user=${uid}`];
      const words = [Deno.execPath(), ...RUN_PGRAFT, "serve", "--check"];
      const own = await run([...as, ...words, "--config", place.config]);
      assertEquals(own.code, 0, own.said);
      const other = await run([...[...as, ...words, "--config", place.config], "--postgresql-os-user=daemon"]);
      assertEquals(other.code, 2);
      assertMatch(other.said, /os_user is daemon, but pgraft is running as \w+\. Start pgraft as daemon or root/);
      const first = await Deno.readTextFile("/proc/sys/net/ipv4/ip_unprivileged_port_start");
      if (Number(first) <= LOW_PORT) return;
      const low = `--api-listen=127.0.0.1:${LOW_PORT}`;
      const closed = await run([...[...as, ...words, "--config", place.config], low]);
      assertMatch(closed.said, /api\.listen uses a privileged port.*CAP_NET_BIND_SERVICE/);
      await giveToNodes(place.secret);
      assertEquals((await check(place, low)).code, 0);
    }),
});

Deno.test({
  name: "root reads no configuration through a link that the node's user could have made",
  ignore: !IS_ROOT,
  fn: () =>
    inPlace(async (place) => {
      const theirs = join(place.root, "theirs");
      const config = join(theirs, "pgraft.conf");
      await Deno.writeTextFile(place.secret, "hunter2=");
      await Deno.mkdir(theirs);
      await Deno.symlink(place.secret, config);
      await giveToNodes(theirs);
      const { said } = await check({ ...place, config });
      assertEquals(said.includes("hunter2"), false, said);
      assertMatch(said, /links in it are not followed as root/);
    }),
});

Deno.test({
  name: "root reads no archive by a node's file unless it can become that node's user",
  ignore: !IS_ROOT,
  fn: () =>
    inPlace(async ({ root, config }) => {
      const target = join(root, "target");
      await Deno.mkdir(target, { mode: 0o700 });
      await Deno.writeTextFile(config, `[backup]\nrepository = ${target}\n`, { append: true });
      const list = (): ReturnType<typeof run> =>
        run([Deno.execPath(), ...RUN_PGRAFT, "archive", "list", "--unverified", "--config", config]);
      // The node's directory is missing, and only root may read the target.
      assertMatch((await list()).said, grantReadAccessMessage(nodeAccount()?.name));
      await Deno.writeTextFile(config, "[raft]\nelection_timeout = soon\n", { append: true });
      assertMatch((await list()).said, /Could not switch from root to the node's OS user.*election_timeout/s);
    }),
});
