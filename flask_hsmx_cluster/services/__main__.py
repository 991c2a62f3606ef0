"""Entry point of the worker that runs services and hooks, and the participants of other features."""

from .. import features
from .interface import Transition
from .worker import main

transition = Transition()
modules = features.load("participant")
main([participant for module in modules for participant in module.create_participants(transition)], transition)
