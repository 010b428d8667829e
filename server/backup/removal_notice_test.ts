import { assertEquals } from "@std/assert";
import { newBranch, type ObjectStore } from "../../pg/archive/mod.ts";
import { createDirectoryStore } from "./directory_target.ts";
import { generateBackupKey } from "./member.ts";
import { readRemovalNotice, writeRemovalNotices } from "./removal_notice.ts";
import { Envelopes, withEncoding } from "./envelope.ts";

Deno.test("a notice removes only its member, and only with the cluster's key (R48)", async () => {
  await using stack = new AsyncDisposableStack();
  const directory = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  const withNewKey = (): ObjectStore => {
    const keys = [generateBackupKey()];
    const envelopes = new Envelopes(() => ({ keys, encrypts: false, waivers: null }));
    return withEncoding(createDirectoryStore(directory, new AbortController().signal, () => []), {
      compress: false,
      envelopes,
    });
  };
  const [store, member] = [withNewKey(), { id: 1, incarnation: 10 }];
  await writeRemovalNotices(store, [member]);
  assertEquals(await readRemovalNotice(store, member), {});
  assertEquals(await readRemovalNotice(store, { ...member, incarnation: 11 }), null);
  assertEquals(await readRemovalNotice(withNewKey(), member), null);
});

Deno.test("a rehearsal's notice is void once the real cluster is chosen, and makes way for a real one", async () => {
  await using stack = new AsyncDisposableStack();
  const directory = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  const [store, member] = [createDirectoryStore(directory, new AbortController().signal), { id: 1, incarnation: 10 }];
  const chosen = newBranch("a", { supersedes: { b: 0 } });
  await writeRemovalNotices(store, [member], newBranch("b"));
  assertEquals((await readRemovalNotice(store, member, newBranch("a")))?.branch, "b");
  assertEquals(await readRemovalNotice(store, member, chosen), null);
  await writeRemovalNotices(store, [member], { ...chosen, id: "c" });
  assertEquals((await readRemovalNotice(store, member, chosen))?.branch, "c");
});
