//! Scanning a store and taking over its logins, through the command line.

mod fixture;
mod from_vault;
mod large_estate;
mod readers;
mod suite_aws;
mod suite_recipe_servers;
mod vault;
