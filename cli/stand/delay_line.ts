import { every, systemClock } from "../../base/mod.ts";
import { openDeviceFile, StandRefusal } from "./system.ts";

/** The network device whose packets are held back. */
export const DELAY_DEVICE = "delay";
const TICK_MS = 4;
/** More packets are dropped, as by a full router. */
const MAX_HELD_PACKETS = 20_000;
const MAX_PACKET_BYTES = 2048;
const O_RDWR_NONBLOCK = 0o4002;
const TUNSETIFF = 0x400454can;
const IFF_TUN_NO_PI = 0x1001;
const IFREQ = { bytes: 40, flagsAt: 16 };
/** Where an IPv4 header has the last byte of each address. */
const LAST_BYTE = { source: 15, destination: 19 };

/**
 * Creates a TUN device that returns each packet to the kernel after a delay. Many kernels lack netem.
 *
 * @param delayMsOf The delay between two hosts, given the last bytes of their addresses.
 */
export function startDelayLine(
  delayMsOf: (source: number, destination: number) => number,
): Disposable {
  using stack = new DisposableStack();
  const device = stack.use(openDeviceFile("/dev/net/tun", O_RDWR_NONBLOCK));
  const request = new Uint8Array(IFREQ.bytes);
  request.set(new TextEncoder().encode(DELAY_DEVICE));
  new DataView(request.buffer).setUint16(IFREQ.flagsAt, IFF_TUN_NO_PI, true);
  if (device.ioctl(TUNSETIFF, request) < 0) {
    throw new StandRefusal(
      "A delay needs a TUN device, which this kernel refuses",
    );
  }
  const clock = systemClock();
  const buffer = new Uint8Array(MAX_PACKET_BYTES);
  let held: {
    readonly dueMs: number;
    readonly packet: Uint8Array<ArrayBuffer>;
  }[] = [];
  const timer = every(clock, TICK_MS, () => {
    const nowMs = clock.nowMs();
    for (
      let size;
      held.length < MAX_HELD_PACKETS && (size = device.read(buffer)) > 0;
    ) {
      const delayMs = delayMsOf(
        buffer[LAST_BYTE.source] ?? 0,
        buffer[LAST_BYTE.destination] ?? 0,
      );
      held.push({ dueMs: nowMs + delayMs, packet: buffer.slice(0, size) });
    }
    for (const { dueMs, packet } of held) {
      if (dueMs <= nowMs) device.write(packet);
    }
    held = held.filter(({ dueMs }) => dueMs > nowMs);
  });
  stack.defer(timer.cancel);
  return stack.move();
}
