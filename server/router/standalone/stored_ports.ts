/**
 * Keeps a standalone router's listening sockets in systemd's file descriptor store. They stay open while the service
 * restarts, so new clients wait in the kernel's backlog for the next process. systemd closes them when the service stops.
 *
 * Unlike a socket unit, this leaves the addresses to the router's own settings.
 *
 * @module
 */
import type { Environment } from "../../platform/config/sources.ts";
import type { ServiceNotifier } from "../../platform/service_notifier.ts";
import { Libc } from "../data_path/io/libc.ts";
import { Tcp } from "../data_path/io/tcp.ts";
import type { ListeningSockets, RouterSettings } from "../data_path/ipc/messages.ts";
import { resolveListenAddress } from "../router.ts";

/** SD_LISTEN_FDS_START of sd_listen_fds(3). */
const FIRST_INHERITED_FD = 3;

/** The sockets of the two ports. Disposal closes only this process's descriptors. */
export interface StoredPorts extends Disposable {
  readonly sockets: ListeningSockets;
  /** Refuses new clients from now on, although systemd still has the sockets. */
  stopListening(): void;
}

/**
 * Takes over the previous process's sockets, and opens those that are missing. Returns null if the service has no file
 * descriptor store.
 *
 * @throws {Error} If it can't listen.
 */
export async function openStoredPorts(
  settings: Pick<RouterSettings, "readWrite" | "readOnly">,
  service: Pick<ServiceNotifier, "storeDescriptor">,
  env: Environment,
): Promise<StoredPorts | null> {
  if (!(Number(env.FDSTORE) > 0)) return null;
  using stack = new DisposableStack();
  const libc = stack.adopt(new Libc(), (opened) => opened.close());
  const tcp = new Tcp(libc);
  const descriptors: number[] = [];
  const adopt = (fd: number): number => {
    descriptors.push(fd);
    return stack.adopt(fd, () => void libc.call.close(fd));
  };
  const stopListening = (): void => descriptors.forEach((fd) => tcp.stopListening(fd));
  const inherited = inheritedDescriptors(env).map(adopt);

  try {
    const addresses = await Promise.all([settings.readWrite, settings.readOnly].map(resolveListenAddress));
    const kept = addresses.map((address) => address && inherited.find((fd) => tcp.isListeningOn(fd, address)));
    // These are from before a change of the settings, and might be in the way. systemd drops them once they hang up.
    for (const fd of inherited.filter((fd) => !kept.includes(fd))) tcp.stopListening(fd);

    const [readWrite = null, readOnly = null] = addresses.map((address, index) => {
      if (address === null) return null;
      // At boot, the service starts before the host has its addresses.
      const fd = kept[index] ?? adopt(tcp.listen(address, { mayBeUnassigned: true }));
      // systemd ignores a socket that it has already.
      service.storeDescriptor(fd);
      return fd;
    });

    const resources = stack.move();
    return {
      sockets: { read_write: readWrite, read_only: readOnly },
      stopListening,
      [Symbol.dispose]: () => resources.dispose(),
    };
  } catch (error) {
    // Otherwise systemd would keep the other port open, and its clients would hang.
    stopListening();
    throw error;
  }
}

function inheritedDescriptors(env: Environment): number[] {
  const count = Number(env.LISTEN_PID) === Deno.pid ? Number(env.LISTEN_FDS) : 0;
  return Array.from({ length: count }, (_, index) => FIRST_INHERITED_FD + index);
}
