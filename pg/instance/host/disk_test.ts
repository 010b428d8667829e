import { assertEquals } from "@std/assert";
import { diskUsageOf, formatFreeSpace, usableBytes } from "./disk.ts";

const EXT4 = { type: 0xef53, bsize: 4096, blocks: 1000, bavail: 500, files: 1000, ffree: 900 };
const FREE_BYTES = 500 * 4096;

Deno.test("a disk that is out of inodes has no usable space, and the message names the inodes", () => {
  const exhausted = diskUsageOf({ ...EXT4, ffree: 3 });

  assertEquals(usableBytes(exhausted), 0);
  assertEquals(formatFreeSpace(exhausted), "3 inodes");
  assertEquals(usableBytes(diskUsageOf(EXT4)), FREE_BYTES);
});

Deno.test("a file system that does not count its inodes is judged by its bytes alone", () => {
  const uncounted = [
    { files: 0, ffree: 0 },
    { ffree: -1 },
    { ffree: 2 ** 64 },
    // FUSE.
    { type: 0x65735546, ffree: 0 },
  ];

  for (const counts of uncounted) {
    const usage = diskUsageOf({ ...EXT4, ...counts });

    assertEquals(usage, { freeBytes: FREE_BYTES, sizeBytes: 1000 * 4096 }, JSON.stringify(counts));
    assertEquals(usableBytes(usage), FREE_BYTES);
  }
});
