import assert from "node:assert/strict";
import { test } from "node:test";

import { arrange, linkKey, NARROW, WIDE, type Link } from "./layout";

/** Links with cycles, opposite pairs and loops. */
function tangle(seed: number): Link[] {
  const names = ["constructor", "__proto__", "1", "web", "db", "a/b", "c", "d", "e"];
  const pick = () => names[(seed = (seed * 48_271) % 2_147_483_647) % names.length] ?? "";
  const links = Array.from({ length: 1 + (seed % 20) }, () => ({ from: pick(), to: pick() }));
  return [...new Map(links.map((link) => [linkKey(link), link])).values()];
}

test("every link has a route, and no vertex or label covers another or leaves the map", () => {
  for (let seed = 1; seed <= 30; seed++) {
    const shape = seed % 3 === 0 ? NARROW : WIDE;
    const { vertices, routes, width, height } = arrange(tangle(seed), shape);
    for (const link of tangle(seed)) assert.match(routes.get(linkKey(link))?.path ?? "", /^M[-\d., C]+$/);
    const boxes = [
      ...[...vertices.values()].map((centre) => ({ ...centre, ...shape.vertex })),
      ...[...routes.values()].map(({ label }) => ({ ...label, ...shape.label })),
    ];
    for (const [index, a] of boxes.entries()) {
      assert.ok(
        Math.min(a.x, width - a.x) >= a.width / 2 && Math.min(a.y, height - a.y) >= a.height / 2,
        `seed ${seed}`,
      );
      for (const b of boxes.slice(0, index)) {
        const apart = 2 * Math.abs(a.x - b.x) >= a.width + b.width || 2 * Math.abs(a.y - b.y) >= a.height + b.height;
        assert.ok(apart, `seed ${seed}`);
      }
    }
  }
});

test("a layout depends neither on the order of its links nor on earlier layouts", () => {
  const first = arrange(tangle(15), WIDE);
  arrange(tangle(16), WIDE);
  assert.deepEqual(arrange(tangle(15).reverse(), WIDE), first);
});
