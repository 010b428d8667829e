import { withLibc } from "../../../base/mod.ts";

/** Linux doubles it. */
const BUFFER_BYTES = 32 << 10;
const SOL_SOCKET = 1;
const OPTION = { sendBuffer: 7, receiveBuffer: 8, isListening: 30 };
/** AF_INET and AF_INET6. */
const IP_FAMILIES = [2, 10];
const SYMBOLS = {
  getsockname: { parameters: ["i32", "buffer", "buffer"], result: "i32" },
  getsockopt: { parameters: ["i32", "i32", "i32", "buffer", "buffer"], result: "i32" },
  setsockopt: { parameters: ["i32", "i32", "i32", "buffer", "u32"], result: "i32" },
} as const;

/**
 * Makes the kernel's buffers small for the connections that a port of this process accepts from now on. They would grow
 * to megabytes each. Deno reads all that waits in them at once, and a response that fits into one counts as read.
 */
export function limitSocketBuffers(port: number): void {
  if (Deno.build.os !== "linux") return;
  withLibc(SYMBOLS, (call) => {
    // Deno does not tell a listener's file descriptor.
    for (const { name } of Deno.readDirSync("/proc/self/fd")) {
      const [fd, address, isListening] = [Number(name), new Uint16Array(2), new Int32Array(1)];
      call.getsockopt(fd, SOL_SOCKET, OPTION.isListening, isListening, Uint32Array.of(isListening.byteLength));
      call.getsockname(fd, address, Uint32Array.of(address.byteLength));
      const isIp = IP_FAMILIES.includes(address[0] ?? 0);
      if (!isListening[0] || !isIp || new DataView(address.buffer).getUint16(2) !== port) continue;
      for (const option of [OPTION.sendBuffer, OPTION.receiveBuffer]) {
        call.setsockopt(fd, SOL_SOCKET, option, Int32Array.of(BUFFER_BYTES), Int32Array.BYTES_PER_ELEMENT);
      }
    }
  });
}
