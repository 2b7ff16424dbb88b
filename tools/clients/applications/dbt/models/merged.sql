{{ config(materialized='incremental', unique_key='id', incremental_strategy='merge') }}
select * from {{ ref('sales') }}
{% if is_incremental() %} where changed > (select max(changed) from {{ this }}) {% endif %}
