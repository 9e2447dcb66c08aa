// What objects are called, as in the CLI.

import type { Node } from "#proto/node";

export function shortId(id: string): string {
  return id.slice(0, 12);
}

export function nameOf({ spec }: { spec?: { name: string } }): string {
  return spec?.name ?? "";
}

/** Like "shop/web". Names in the default stack stand alone. */
export function qualified(stack: string, name: string): string {
  return stack === "" ? name : `${stack}/${name}`;
}

/** An object of a stack. The name of the default stack is empty. */
export interface Place {
  stack: string;
  name: string;
}

/** Returns what a name like "db", "prod/db" or "default/db" means within the stack `own`. */
export function resolve(own: string, reference: string): Place {
  const slash = reference.indexOf("/");
  const stack = slash > 0 ? reference.slice(0, slash) : own;
  return { stack: stack === "default" ? "" : stack, name: slash > 0 ? reference.slice(slash + 1) : reference };
}

/** Returns the qualified name. */
export function idOf({ stack, name }: Place): string {
  return qualified(stack, name);
}

/** A node whose agent has never connected has only an id. */
export function nodeName(node: Node): string {
  return node.description?.hostname || shortId(node.id);
}

export function containerName({ serviceName, slot }: { serviceName: string; slot: number }): string {
  return slot === 0 ? serviceName : `${serviceName}-${slot}`;
}

/** Shortens the digest in an image's name. */
export function imageName(image = ""): string {
  return image.replace(/@sha256:(.*)/, (_, digest: string) => `@${shortId(digest)}`);
}
