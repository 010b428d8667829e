/**
 * A reader of a directory target that follows docs/internals/backup-format.md, and uses no code of pgraft. If a test
 * with it fails after a change of the format, change the page first, and then this.
 */
import { Buffer } from "node:buffer";
import { createDecipheriv, createHash, hkdfSync } from "node:crypto";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { crc32, zstdDecompressSync } from "node:zlib";

const BLOCK_BYTES = 524_288;

function sha256(data: string | Buffer): string {
  return createHash("sha256").update(data).digest("hex");
}

export class FormatReader {
  readonly #root: string;
  readonly #secrets: readonly string[];

  /** @param keys The text of `backup_keys`. */
  constructor(root: string, keys: string) {
    this.#root = root;
    this.#secrets = keys.trim().split("\n");
  }

  list(folder: string): string[] {
    const path = `${this.#root}/${folder}`;
    return existsSync(path) ? readdirSync(path).sort() : [];
  }

  #unseal(name: string): Buffer {
    const stored = readFileSync(`${this.#root}/${name}`);
    const [header, body] = [stored.subarray(0, 21), stored.subarray(21, -16)];
    const secret = this.#secrets.find((one) =>
      sha256(`pgraft backup key ID ${one}`).startsWith(header.toString("hex", 1, 9))
    );
    const key = hkdfSync("sha256", Buffer.from(secret ?? "", "hex"), "", "pgraft backup key", 32);
    const isEncrypted = header[0] === 3;
    const cipher = createDecipheriv("aes-256-gcm", Buffer.from(key), header.subarray(9));
    cipher.setAAD(Buffer.concat([header, Buffer.from(`"${name}"`), ...isEncrypted ? [] : [body]]));
    cipher.setAuthTag(stored.subarray(-16));
    return Buffer.concat([isEncrypted ? cipher.update(body) : body, cipher.final()]);
  }

  content(name: string): Buffer {
    const frame = this.#unseal(name);
    const blocks: Buffer[] = [];
    let at = 9;
    for (let left = frame.readUInt32BE(5); left > 0; left -= BLOCK_BYTES) {
      const block = frame.subarray(at + 4, at += 4 + frame.readUInt32BE(at));
      blocks.push(block.length === Math.min(left, BLOCK_BYTES) ? block : zstdDecompressSync(block));
    }
    const content = Buffer.concat(blocks);
    const isSound = frame[0] === 1 && crc32(Buffer.concat([Buffer.from(name), content])) === frame.readUInt32BE(1);
    if (!isSound) throw new Error(`${name} is damaged`);
    return content;
  }

  /** The files of a backup, by path. */
  files(archive: string, backup: string): Map<string, Buffer> {
    const chain = [];
    for (let id = backup; id !== null;) {
      const { parent, manifestDigest } = JSON.parse(this.content(`${archive}/catalog/${id}`).toString());
      const manifest = this.content(`${archive}/base/${id}/manifest`);
      if (sha256(manifest) !== manifestDigest) throw new Error(`${id} has another manifest`);
      chain.unshift({ id, ...JSON.parse(manifest.toString()) });
      id = parent;
    }
    const files = new Map([["backup_label", Buffer.from(chain.at(-1).label)]]);
    for (const { path, bytes } of chain.at(-1).files) files.set(path, Buffer.alloc(bytes));
    for (const { id, parts } of chain) {
      for (let number = 0; number < parts; number++) {
        const part = this.content(`${archive}/base/${id}/${number.toString(16).toUpperCase().padStart(8, "0")}`);
        let at = 0;
        for (
          const [path, offset, length] of JSON.parse(`${part.subarray(-4 - part.readUInt32BE(part.length - 4), -4)}`)
        ) {
          const [file, piece] = [files.get(path), part.subarray(at, at += length)];
          if (file && offset < file.length) piece.copy(file, offset);
        }
      }
    }
    return files;
  }

  /** The position at which a timeline's history leaves each of its timelines. */
  #timelineEnds(archive: string, timeline: string): Map<number, number> {
    const ends = new Map([[parseInt(timeline, 16), Infinity]]);
    const name = this.list(`${archive}/history`).find((one) => one.startsWith(timeline));
    for (const line of this.content(`${archive}/history/${name}`).toString().split("\n").filter(Boolean)) {
      const [parent, high = "", low = ""] = line.split(/[\t/]/);
      if (/^\d/.test(line)) ends.set(Number(parent), parseInt(high, 16) * 2 ** 32 + parseInt(low, 16));
    }
    return ends;
  }

  /** A segment on the newest history. */
  segment(archive: string, number: number): Buffer {
    const { segmentBytes } = JSON.parse(this.content(`archives/${archive}`).toString());
    const newest = this.#timelineEnds(archive, this.list(`${archive}/history`).at(-1) ?? "");
    const segment = Buffer.alloc(segmentBytes);
    for (const folder of new Set(this.list(`${archive}/wal-index`).map((entry) => entry.slice(0, 34)))) {
      const own = this.#timelineEnds(archive, folder.slice(9, 17));
      const sharedEnd = Math.max(...[...own].map(([timeline, end]) => Math.min(end, newest.get(timeline) ?? 0)));
      for (const name of this.list(`${archive}/wal/${folder}`)) {
        const [start = 0, end = 0] = name.split("-").map((part) => parseInt(part, 16));
        const length = Math.min(end, sharedEnd) - start;
        if (length <= 0 || Math.floor(start / segmentBytes) !== number) continue;
        this.content(`${archive}/wal/${folder}/${name}`).copy(segment, start % segmentBytes, 0, length);
      }
    }
    return segment;
  }
}
