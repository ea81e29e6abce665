//! Each figure is what its label says.
