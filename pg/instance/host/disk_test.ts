import { assertEquals } from "@std/assert";
import { diskUsageOf, formatFreeSpace, usableBytes } from "./disk.ts";

/** A result of statfs(2). `files` is the number of inodes, and `ffree` that of the free ones. */
const EXT4 = { type: 0xef53, bsize: 4096, blocks: 1000, bavail: 500, files: 1000, ffree: 900 };
const FREE_BYTES = EXT4.bavail * EXT4.bsize;
const SIZE_BYTES = EXT4.blocks * EXT4.bsize;
const FUSE_TYPE = 0x65735546;

Deno.test("all free bytes of a disk with enough inodes are usable", () => {
  assertEquals(usableBytes(diskUsageOf(EXT4)), FREE_BYTES);
});

Deno.test("a disk with hardly any inodes left has no usable bytes", () => {
  // A disk counts as full with fewer than 16 free inodes.
  assertEquals(usableBytes(diskUsageOf({ ...EXT4, ffree: 3 })), 0);
});

Deno.test("formatFreeSpace() names the inodes if they are what a disk lacks", () => {
  assertEquals(formatFreeSpace(diskUsageOf({ ...EXT4, ffree: 3 })), "3 inodes");
});

const WITHOUT_INODE_COUNT = {
  "a file system without inodes": { files: 0, ffree: 0 },
  "a file system with a negative count of free inodes": { ffree: -1 },
  "a file system with more free inodes than it has in all": { ffree: 2 ** 64 },
  // Its driver need not count inodes, and may report none as free.
  "a FUSE file system": { type: FUSE_TYPE, ffree: 0 },
};

for (const [name, counts] of Object.entries(WITHOUT_INODE_COUNT)) {
  Deno.test(`${name} is judged by its bytes alone`, () => {
    const usage = diskUsageOf({ ...EXT4, ...counts });

    assertEquals(usage, { freeBytes: FREE_BYTES, sizeBytes: SIZE_BYTES });
    assertEquals(usableBytes(usage), FREE_BYTES);
  });
}
