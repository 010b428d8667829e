import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { findAccount, type OsAccount } from "../../../base/mod.ts";
import { chownEmptyDirectory, createDirectoryFor } from "./root_files.ts";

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
  const owners: Record<string, number> = { ".": (await Deno.lstat(path)).uid ?? -1 };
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
  name: "createDirectoryFor() creates what only root can, and nothing on a path that others control",
  ignore: !IS_ROOT,
  fn: () =>
    inPlace(async ({ root, account }) => {
      const { uid } = account;
      const made = join(root, "a", "b", "data");
      assertEquals(await createDirectoryFor(made, account), true);
      assertEquals(await ownersIn(join(root, "a")), { ".": 0, "b": 0, "b/data": uid });
      assertEquals(((await Deno.stat(made)).mode ?? 0) & 0o777, 0o700);
      assertEquals(await createDirectoryFor(made, account), false);

      const victim = await make(join(root, "victim"), 0o755);
      const theirs = await make(join(root, "theirs"), 0o755, uid);
      const open = await make(join(root, "open"), 0o777);
      const sticky = await make(join(root, "sticky"), 0o1777);
      await Deno.symlink(victim, join(theirs, "link"));
      await Deno.symlink(victim, join(open, "link"));
      await Deno.symlink(victim, join(sticky, "link"));
      await new Deno.Command("chown", { args: ["-h", String(uid), join(sticky, "link")] }).output();
      for (const trap of [theirs, open, sticky]) {
        const path = join(trap, "link", "data");
        assertEquals(await createDirectoryFor(path, account), false, path);
      }
      assertEquals(await ownersIn(victim), { ".": 0 });

      // A link that only root can have made is root's word.
      await Deno.symlink("victim", join(root, "roots-link"));
      const path = join(root, "roots-link", "data");
      assertEquals(await createDirectoryFor(path, account), true);
      assertEquals(await ownersIn(victim), { ".": 0, "data": uid });
    }),
});

Deno.test({
  name: "chownEmptyDirectory() gives an empty directory, and nothing that has content or is another's",
  ignore: !IS_ROOT,
  fn: () =>
    inPlace(async ({ root, account }) => {
      const { uid } = account;
      const empty = await make(join(root, "volume"), 0o755);
      await make(join(empty, "lost+found"), 0o700);
      await chownEmptyDirectory(empty, account);
      assertEquals(await ownersIn(empty), { ".": uid, "lost+found": 0 });

      const other = await make(join(root, "used"), 0o755);
      await make(join(other, "raft"), 0o755);
      await chownEmptyDirectory(other, account);
      assertEquals(await ownersIn(other), { ".": 0, "raft": 0 });

      // Whoever may write above a directory can put any other in its place.
      const theirs = await make(join(root, "theirs"), 0o755, uid);
      const node = await make(join(theirs, "node"), 0o755);
      await chownEmptyDirectory(node, account);
      assertEquals(await ownersIn(node), { ".": 0 });
    }),
});
