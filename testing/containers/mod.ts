/**
 * Runs containers with Podman, on a machine that reaches no image registry.
 *
 * @module
 */
export * from "./base_image.ts";
export * from "./engine.ts";
