import { assertEquals } from "@std/assert";
import { createByteWriter, writeByte, writeBytes, writeU32 } from "./bytes.ts";
import { VARINT } from "./formats.ts";

Deno.test("a ByteWriter writes the same bytes wherever its buffer has to grow", () => {
  // The writes add up to 13 bytes, so these capacities end before, inside and after each of them.
  for (let capacity = 0; capacity < 16; capacity++) {
    const writer = createByteWriter(new Uint8Array(capacity));

    writeU32(writer, 0x01020304);
    writeByte(writer, 0x07);
    VARINT.write(writer, 300); // Encoded as ac 02.
    writeU32(writer, 0xfffefdfc);
    writeBytes(writer, Uint8Array.of(0x08, 0x09));

    const written = writer.bytes.subarray(0, writer.at);
    assertEquals(written.toHex(), "01020304" + "07" + "ac02" + "fffefdfc" + "0809", `capacity ${capacity}`);
  }
});
