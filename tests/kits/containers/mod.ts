/**
 * Runs containers with Podman, on a machine that reaches no image registry.
 *
 * @module
 */
export * from "./base_image.ts";
export * from "./docker_shell.ts";
export * from "./engine.ts";
export * from "./pgraft_image.ts";
