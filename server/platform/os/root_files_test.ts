// Tests what pgraft does to directories while it runs as root. Other users must not be able to redirect that with
// symbolic links. The tests run only as root.
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { findAccount, type OsAccount } from "../../../base/mod.ts";
import { chownEmptyDirectory, createDirectoryFor } from "./root_files.ts";

const ROOT_UID = 0;

/** Defines a test that gets the user nobody, and a directory that only root can write to, like /var/lib. */
function testAsRoot(name: string, run: (sandbox: string, user: OsAccount) => Promise<void>): void {
  Deno.test(name, { ignore: Deno.uid() !== ROOT_UID }, async () => {
    const user = findAccount("nobody");
    if (user === null) throw new Error("There is no user nobody");
    const sandbox = await Deno.makeTempDir({ prefix: "pgraft-roots-" });
    try {
      await Deno.chmod(sandbox, 0o755);
      await run(sandbox, user);
    } finally {
      await Deno.remove(sandbox, { recursive: true });
    }
  });
}

async function makeDirectory(path: string, { mode = 0o755, owner = ROOT_UID } = {}): Promise<string> {
  await Deno.mkdir(path);
  await Deno.chmod(path, mode);
  await Deno.chown(path, owner, owner);
  return path;
}

/** Creates a symbolic link to `target` in `directory`, and returns its path. */
async function makeLink(directory: string, target: string, { owner = ROOT_UID } = {}): Promise<string> {
  const link = join(directory, "link");
  await Deno.symlink(target, link);
  await new Deno.Command("chown", { args: ["--no-dereference", String(owner), link] }).output();
  return link;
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

testAsRoot("createDirectoryFor() gives the user only the last directory of a new path", async (sandbox, user) => {
  const isCreated = await createDirectoryFor(join(sandbox, "a/b/data"), user);

  assertEquals(isCreated, true);
  assertEquals(await ownersIn(join(sandbox, "a")), { ".": ROOT_UID, "b": ROOT_UID, "b/data": user.uid });
});

testAsRoot("createDirectoryFor() makes the directory private", async (sandbox, user) => {
  await createDirectoryFor(join(sandbox, "data"), user);

  const { mode } = await Deno.stat(join(sandbox, "data"));
  assertEquals((mode ?? 0) & 0o777, 0o700);
});

testAsRoot("createDirectoryFor() returns false if the directory exists", async (sandbox, user) => {
  await createDirectoryFor(join(sandbox, "data"), user);

  const isCreated = await createDirectoryFor(join(sandbox, "data"), user);

  assertEquals(isCreated, false);
});

testAsRoot("createDirectoryFor() does not follow a link in another user's directory", async (sandbox, user) => {
  const target = await makeDirectory(join(sandbox, "target"));
  const link = await makeLink(await makeDirectory(join(sandbox, "theirs"), { owner: user.uid }), target);

  const isCreated = await createDirectoryFor(join(link, "data"), user);

  assertEquals(isCreated, false);
  assertEquals(await ownersIn(target), { ".": ROOT_UID });
});

testAsRoot("createDirectoryFor() does not follow a link in a world-writable directory", async (sandbox, user) => {
  const target = await makeDirectory(join(sandbox, "target"));
  const link = await makeLink(await makeDirectory(join(sandbox, "open"), { mode: 0o777 }), target);

  const isCreated = await createDirectoryFor(join(link, "data"), user);

  assertEquals(isCreated, false);
  assertEquals(await ownersIn(target), { ".": ROOT_UID });
});

testAsRoot("createDirectoryFor() does not follow another user's link in a sticky directory", async (sandbox, user) => {
  const target = await makeDirectory(join(sandbox, "target"));
  const sticky = await makeDirectory(join(sandbox, "sticky"), { mode: 0o1777 });
  const link = await makeLink(sticky, target, { owner: user.uid });

  const isCreated = await createDirectoryFor(join(link, "data"), user);

  assertEquals(isCreated, false);
  assertEquals(await ownersIn(target), { ".": ROOT_UID });
});

testAsRoot("createDirectoryFor() follows a link that only root can have created", async (sandbox, user) => {
  const target = await makeDirectory(join(sandbox, "target"));
  const link = await makeLink(sandbox, "target");

  const isCreated = await createDirectoryFor(join(link, "data"), user);

  assertEquals(isCreated, true);
  assertEquals(await ownersIn(target), { ".": ROOT_UID, "data": user.uid });
});

testAsRoot("chownEmptyDirectory() hands over a directory that has only lost+found", async (sandbox, user) => {
  const volume = await makeDirectory(join(sandbox, "volume"));
  await makeDirectory(join(volume, "lost+found"), { mode: 0o700 });

  await chownEmptyDirectory(volume, user);

  assertEquals(await ownersIn(volume), { ".": user.uid, "lost+found": ROOT_UID });
});

testAsRoot("chownEmptyDirectory() leaves a directory with content alone", async (sandbox, user) => {
  const used = await makeDirectory(join(sandbox, "used"));
  await makeDirectory(join(used, "raft"));

  await chownEmptyDirectory(used, user);

  assertEquals(await ownersIn(used), { ".": ROOT_UID, "raft": ROOT_UID });
});

testAsRoot("chownEmptyDirectory() leaves a directory alone that another user could swap", async (sandbox, user) => {
  const parent = await makeDirectory(join(sandbox, "theirs"), { owner: user.uid });
  const directory = await makeDirectory(join(parent, "node"));

  await chownEmptyDirectory(directory, user);

  assertEquals(await ownersIn(directory), { ".": ROOT_UID });
});
