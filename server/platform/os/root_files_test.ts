// Tests what pgraft does to directories while it runs as root. Other users must not be able to redirect that with
// symbolic links. The tests run only as root.
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { findAccount, type OsAccount } from "../../../base/mod.ts";
import { chownEmptyDirectory, createDirectoryFor } from "./root_files.ts";

const IS_ROOT = Deno.uid() === 0;

interface Sandbox {
  /** A directory that only root can write to, like /var/lib. */
  readonly root: string;
  readonly account: OsAccount;
}

async function withSandbox(run: (sandbox: Sandbox) => Promise<void>): Promise<void> {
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

async function makeDirectory(path: string, mode: number, uid = 0): Promise<string> {
  await Deno.mkdir(path);
  await Deno.chmod(path, mode);
  await Deno.chown(path, uid, uid);
  return path;
}

/** The owner's UID for a directory (".") and everything below it. */
async function ownersIn(path: string): Promise<Record<string, number>> {
  const owners: Record<string, number> = { ".": (await Deno.lstat(path)).uid ?? -1 };
  const visit = async (below: string): Promise<void> => {
    for await (const entry of Deno.readDir(join(path, below))) {
      const name = join(below, entry.name);
      owners[name] = (await Deno.lstat(join(path, name))).uid ?? -1;
      if (entry.isDirectory) await visit(name);
    }
  };
  await visit("");
  return owners;
}

Deno.test({
  name: "createDirectoryFor() creates a user's directory, but not through a link that another user could have made",
  ignore: !IS_ROOT,
  fn: () =>
    withSandbox(async ({ root, account }) => {
      const { uid } = account;
      const created = join(root, "a", "b", "data");
      assertEquals(await createDirectoryFor(created, account), true);
      assertEquals(await ownersIn(join(root, "a")), { ".": 0, "b": 0, "b/data": uid });
      assertEquals(((await Deno.stat(created)).mode ?? 0) & 0o777, 0o700);
      assertEquals(await createDirectoryFor(created, account), false);

      // Another user could have planted a link to the victim in each of the other directories.
      const victim = await makeDirectory(join(root, "victim"), 0o755);
      const userOwned = await makeDirectory(join(root, "theirs"), 0o755, uid);
      const worldWritable = await makeDirectory(join(root, "open"), 0o777);
      const sticky = await makeDirectory(join(root, "sticky"), 0o1777);
      await Deno.symlink(victim, join(userOwned, "link"));
      await Deno.symlink(victim, join(worldWritable, "link"));
      await Deno.symlink(victim, join(sticky, "link"));
      await new Deno.Command("chown", { args: ["-h", String(uid), join(sticky, "link")] }).output();

      for (const trap of [userOwned, worldWritable, sticky]) {
        const path = join(trap, "link", "data");
        assertEquals(await createDirectoryFor(path, account), false, path);
      }
      assertEquals(await ownersIn(victim), { ".": 0 });

      // A link that only root can have created is followed.
      await Deno.symlink("victim", join(root, "roots-link"));
      const path = join(root, "roots-link", "data");
      assertEquals(await createDirectoryFor(path, account), true);
      assertEquals(await ownersIn(victim), { ".": 0, "data": uid });
    }),
});

Deno.test({
  name: "chownEmptyDirectory() hands over an empty directory, but not a used one or one below another user's",
  ignore: !IS_ROOT,
  fn: () =>
    withSandbox(async ({ root, account }) => {
      const { uid } = account;
      const empty = await makeDirectory(join(root, "volume"), 0o755);
      await makeDirectory(join(empty, "lost+found"), 0o700);
      await chownEmptyDirectory(empty, account);
      assertEquals(await ownersIn(empty), { ".": uid, "lost+found": 0 });

      const other = await makeDirectory(join(root, "used"), 0o755);
      await makeDirectory(join(other, "raft"), 0o755);
      await chownEmptyDirectory(other, account);
      assertEquals(await ownersIn(other), { ".": 0, "raft": 0 });

      // Whoever can write to the parent could swap the directory for another.
      const userOwned = await makeDirectory(join(root, "theirs"), 0o755, uid);
      const node = await makeDirectory(join(userOwned, "node"), 0o755);
      await chownEmptyDirectory(node, account);
      assertEquals(await ownersIn(node), { ".": 0 });
    }),
});
