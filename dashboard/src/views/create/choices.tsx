// The choices that only a new definition has: its starting point and its placement.

import type { ClusterView } from "../../api/types.ts";
import { SelectField } from "../../ui/field.tsx";
import { ownRegion } from "../../words/regions.ts";
import { SHAPES, type Shape } from "../../words/shapes.ts";

export function ShapeChoice({ shape, onChange }: { shape: Shape; onChange: (shape: Shape) => void }) {
  return (
    <fieldset class="shapes">
      <legend>Start from</legend>
      {SHAPES.map((choice) => (
        <label key={choice.id} class={`shape ${choice === shape ? "on" : ""}`}>
          <input type="radio" name="shape" checked={choice === shape} onChange={() => onChange(choice)} />
          <span class="shape-title">{choice.title}</span>
          <span class="shape-text">{choice.text}</span>
        </label>
      ))}
    </fieldset>
  );
}

interface Props {
  view: ClusterView;
  isBudget: boolean;
  value: string;
  onChange: (placement: string) => void;
}

export function PlacementField({ view, isBudget, value, onChange }: Props) {
  const advice = isBudget
    ? "Choose global if several regions will ever share the cap."
    : "Choose the region of the workers. A global resource is shared by all regions, and slower.";
  const choices = [...Object.keys(view.regions), "global"].map((value) => ({
    value,
    label: value === ownRegion(view) ? `${value} (this node's region)` : value,
  }));
  return (
    <SelectField
      label="Placement"
      value={value || ownRegion(view)}
      choices={choices}
      hint={`${advice} The placement cannot be changed later.`}
      onChange={onChange}
    />
  );
}
