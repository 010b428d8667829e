import { assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import { findAccount, type OsAccount } from "../../base/mod.ts";
import { chownNodeDirectory, makeDirectoryFor } from "./mod.ts";

const IS_ROOT = Deno.uid() === 0;

interface Place {
  /** Root's own, as /var/lib is. */
  readonly root: string;
  readonly account: OsAccount;
}

async function inPlace(run: (place: Place) => Promise<void>): Promise<void> {
  const account = findAccount("nobody");
  if (account === null) throw new Error("There is no user nobody");
  const root = await Deno.makeTempDir({ prefix: "pgraft-roots-" });
  try {
    await Deno.chmod(root, 0o755);
    await run({ root, account });
  } finally {
    await Deno.remove(root, { recursive: true });
  }
}

async function make(path: string, mode: number, uid = 0): Promise<string> {
  await Deno.mkdir(path);
  await Deno.chmod(path, mode);
  await Deno.chown(path, uid, uid);
  return path;
}

/** Whose everything in a directory is, and itself. */
async function ownersIn(path: string): Promise<Record<string, number>> {
  const owners: Record<string, number> = {
    ".": (await Deno.lstat(path)).uid ?? -1,
  };
  const look = async (below: string): Promise<void> => {
    for await (const entry of Deno.readDir(join(path, below))) {
      const name = join(below, entry.name);
      owners[name] = (await Deno.lstat(join(path, name))).uid ?? -1;
      if (entry.isDirectory) await look(name);
    }
  };
  await look("");
  return owners;
}

Deno.test({
  name:
    "makeDirectoryFor() makes what only root can, and nothing where others say where it is",
  ignore: !IS_ROOT,
  fn: () =>
    inPlace(async ({ root, account }) => {
      const { uid } = account;
      const made = join(root, "a", "b", "data");
      assertEquals(await makeDirectoryFor(made, account), true);
      assertEquals(await ownersIn(join(root, "a")), {
        ".": 0,
        "b": 0,
        "b/data": uid,
      });
      assertEquals(((await Deno.stat(made)).mode ?? 0) & 0o777, 0o700);
      assertEquals(await makeDirectoryFor(made, account), false);

      const victim = await make(join(root, "victim"), 0o755);
      const theirs = await make(join(root, "theirs"), 0o755, uid);
      const open = await make(join(root, "open"), 0o777);
      const sticky = await make(join(root, "sticky"), 0o1777);
      await Deno.symlink(victim, join(theirs, "link"));
      await Deno.symlink(victim, join(open, "link"));
      await Deno.symlink(victim, join(sticky, "link"));
      await new Deno.Command("chown", {
        args: ["-h", String(uid), join(sticky, "link")],
      }).output();
      for (const trap of [theirs, open, sticky]) {
        const path = join(trap, "link", "data");
        assertEquals(await makeDirectoryFor(path, account), false, path);
      }
      assertEquals(await ownersIn(victim), { ".": 0 });

      // A link that only root can have made is root's word.
      await Deno.symlink("victim", join(root, "roots-link"));
      const path = join(root, "roots-link", "data");
      assertEquals(await makeDirectoryFor(path, account), true);
      assertEquals(await ownersIn(victim), { ".": 0, "data": uid });
    }),
});

/** A node's directory as 0.1.0 has it when root runs it. */
async function makeFormer(path: string, uid: number): Promise<void> {
  await make(path, 0o711);
  for (const name of ["raft", "ha"]) {
    const directory = await make(join(path, name), 0o700);
    await Deno.writeTextFile(join(directory, "file"), name, { mode: 0o600 });
  }
  await Deno.writeTextFile(join(path, "founding.json"), "[]", { mode: 0o600 });
  await make(join(path, "pg"), 0o700, uid);
  await make(join(path, "run"), 0o700, uid);
}

Deno.test({
  name:
    "chownNodeDirectory() gives a node's directory of 0.1.0 to its user, through no link and to the end of one that was cut short",
  ignore: !IS_ROOT,
  fn: () =>
    inPlace(async ({ root, account }) => {
      const { uid } = account;
      const victim = join(root, "victim");
      await Deno.writeTextFile(victim, "root's own");
      const node = join(root, "node");
      await makeFormer(node, uid);
      for (const place of ["pg", "run", "raft"]) {
        await Deno.symlink(victim, join(node, place, "link"));
      }
      await Deno.writeTextFile(join(node, "notes"), "an administrator's");
      // As where a start was killed in the middle.
      await Deno.chown(join(node, "ha", "file"), uid, uid);

      await chownNodeDirectory(node, account);

      assertEquals(await ownersIn(node), {
        ".": uid,
        "raft": uid,
        "raft/file": uid,
        "raft/link": uid,
        "ha": uid,
        "ha/file": uid,
        "founding.json": uid,
        "pg": uid,
        "pg/link": 0,
        "run": uid,
        "run/link": 0,
        "notes": 0,
      });
      assertEquals((await Deno.stat(victim)).uid, 0);
    }),
});

Deno.test({
  name:
    "chownNodeDirectory() gives an empty directory, and nothing that is another's or was named by mistake",
  ignore: !IS_ROOT,
  fn: () =>
    inPlace(async ({ root, account }) => {
      const { uid } = account;
      const empty = await make(join(root, "volume"), 0o755);
      await make(join(empty, "lost+found"), 0o700);
      await chownNodeDirectory(empty, account);
      assertEquals(await ownersIn(empty), { ".": uid, "lost+found": 0 });

      const other = await make(join(root, "etc"), 0o755);
      await make(join(other, "cron.d"), 0o755);
      await chownNodeDirectory(other, account);
      assertEquals(await ownersIn(other), { ".": 0, "cron.d": 0 });

      // Whoever may write above a directory can put any other in its place.
      const theirs = await make(join(root, "theirs"), 0o755, uid);
      await makeFormer(join(theirs, "node"), uid);
      await chownNodeDirectory(join(theirs, "node"), account);
      assertEquals((await ownersIn(join(theirs, "node"))).raft, 0);

      const node = join(root, "node");
      await makeFormer(node, uid);
      const log = join(node, "raft", "file");
      await Deno.link(log, join(root, "another-name"));
      await assertRejects(
        () => chownNodeDirectory(node, account),
        Error,
        "others may have changed it: look at it",
      );
      assertEquals((await Deno.stat(log)).uid, 0);
    }),
});
