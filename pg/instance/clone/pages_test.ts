import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { DATA_PAGE_BYTES, findBadPage, pageChecksum } from "./pages.ts";

const assertWording = wordingOf(import.meta.url);

const START_LSN = 1000;
const PATH = "base/5/16384.1";
/** The first block of a relation's second 1 GB segment, which `PATH` is. */
const FIRST_BLOCK = 131_072;

/** A data page with this LSN and a valid checksum. */
function pageAt(lsn: number): Uint8Array {
  const page = new Uint8Array(DATA_PAGE_BYTES).fill(7);
  const view = new DataView(page.buffer);
  view.setUint32(0, Math.floor(lsn / 2 ** 32), true);
  view.setUint32(4, lsn % 2 ** 32, true);
  view.setUint16(8, pageChecksum(page, FIRST_BLOCK), true);
  return page;
}

Deno.test("findBadPage() reports a page only if it is still bad when reread, and WAL replay will not replace it", async (t) => {
  const dataDir = await Deno.makeTempDir();
  await using stack = new AsyncDisposableStack();
  stack.defer(() => Deno.remove(dataDir, { recursive: true }));
  await Deno.mkdir(join(dataDir, "base/5"), { recursive: true });
  const good = pageAt(START_LSN - 1);
  const torn = good.with(5000, 0);
  const garbage = new Uint8Array(DATA_PAGE_BYTES).fill(0x55);
  const cases: [name: string, read: Uint8Array, onDisk: Uint8Array, isBad: boolean][] = [
    ["good", good, torn, false],
    ["new", new Uint8Array(DATA_PAGE_BYTES), torn, false],
    ["torn by a write", torn, good, false],
    ["changed after the start", pageAt(START_LSN).with(5000, 0), torn, false],
    ["truncated meanwhile", torn, new Uint8Array(), false],
    ["garbage, with a position in the far future", garbage, garbage, true],
  ];

  for (const [name, read, onDisk, isBad] of cases) {
    await Deno.writeFile(join(dataDir, PATH), onDisk);
    const found = await findBadPage(dataDir, { path: PATH, offset: 0, data: read.slice() }, START_LSN);

    assertEquals(found !== null, isBad, name);

    if (isBad) await assertWording(t, found);
  }
});
