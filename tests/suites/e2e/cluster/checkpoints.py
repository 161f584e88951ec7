"""Writes two real checkpoints of a small transformer for each way in which their bytes move.

Usage: checkpoints.py FOLDER. The files are FOLDER/FORM/9/NAME and FOLDER/FORM/10/NAME.
"""

import sys
from pathlib import Path

import torch
from safetensors.torch import save_file


def retrain(weights):
    """Gives 2 % of the values, chosen at random, a new value."""
    for tensor in weights.values():
        chosen = torch.rand(tensor.shape) < 0.02
        tensor[chosen] += 0.01 * torch.randn_like(tensor[chosen])


def save(weights, kind, step):
    def path(form, name):
        folder = Path(sys.argv[1], f"{form}-{kind}", str(step))
        folder.mkdir(parents=True)
        return folder / name

    # safetensors pads its header to a multiple of 8 bytes.
    save_file(weights, path("header", "model.safetensors"), {"history": "one step" * step})
    torch.save({"losses": [0.5] * 100 * step, "model": weights}, path("list", "ckpt.pt"))
    torch.save(weights, path("name", f"ckpt_{step}.pt"))


def main():
    torch.manual_seed(1)
    torch.set_num_threads(1)
    for kind in ["bfloat16", "float32"]:
        model = torch.nn.Transformer(d_model=256, dim_feedforward=1024, batch_first=True)
        weights = model.to(getattr(torch, kind)).state_dict()
        save(weights, kind, 9)
        retrain(weights)
        save(weights, kind, 10)


main()
